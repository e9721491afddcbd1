// Shared configuration files, as the API describes them.
import { path } from "../../api";

export interface Version {
  version: string;
  state: string;
  format: string;
  size: number;
  secret: boolean;
  deleted: boolean;
  author: string;
  time: string;
  message?: string;
  nodes?: string[];
  reason?: string;
  conflict: boolean;
}

export interface SharedFile {
  namespace: string;
  name: string;
  current?: Version | null;
  gray?: Version | null;
  conflict?: boolean;
}

export interface FileProps {
  file: SharedFile;
}

export interface Comparison {
  from: string | null;
  changed: boolean;
  diff: string;
}

export const fileTarget = ({ namespace, name }: SharedFile) => path`config/${namespace}/${name}`;

export const fileTitle = ({ namespace, name }: SharedFile) => `${namespace}/${name}`;
