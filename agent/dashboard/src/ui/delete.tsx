// Deletes a document or a file, unless it has changed since the dialog was opened.
import { useState } from "preact/hooks";
import { ifCurrent, request } from "../api";
import type { Parent } from "./basics";
import { Dialog, Opener } from "./dialog";

interface Props extends Parent {
  subject: string;
  target: string;
  version?: string;
  onDeleted?: () => void;
}

export const Delete = (props: Props) => (
  <Opener label="Delete" needs="write" look="danger">
    <Confirmation {...props} />
  </Opener>
);

function Confirmation({ subject, target, version, onDeleted, children }: Props) {
  // Polling goes on behind the dialog, and may bring a version that the user has not seen.
  const [seen] = useState(version);
  const run = () => request("DELETE", target, { headers: ifCurrent(seen) }).then(onDeleted);
  return (
    <Dialog label="Delete" look="danger" subject={subject} run={run}>
      {children}
    </Dialog>
  );
}
