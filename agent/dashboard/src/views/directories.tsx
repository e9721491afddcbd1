// The app's replicated directories on every node, and what is not replicated.
import { FolderSync } from "lucide";
import { bytes, number, visible } from "../format";
import { explain, t } from "../i18n";
import { useApi } from "../resource";
import { Badge, Card, Figure, Snippet, Tags } from "../ui/basics";
import { Empty, Loaded, Notice } from "../ui/states";
import { Table } from "../ui/table";

interface Directory {
  name: string;
  path: string;
  state: string;
  files: number;
  bytes: number;
  followers: string[];
  conflicts: number;
  trash_files: number;
  problems: { kind: string; examples: string[] }[];
}

interface Report {
  nodes: { node: string; error?: string; directories: Directory[] }[];
}

export const Directories = () => (
  <Loaded from={useApi<Report>("directories")}>
    {({ nodes }) => (nodes.some(({ directories }) => directories.length) ? <Nodes nodes={nodes} /> : <Unconfigured />)}
  </Loaded>
);

const Unconfigured = () => (
  <Card>
    <Empty icon={FolderSync} title="No replicated directories">
      {t("List the directories that hold uploads or sessions in the configuration of every node:")}
      <Snippet text={'[app]\ndirectories = ["/srv/app/uploads"]'} />
    </Empty>
  </Card>
);

function Nodes({ nodes }: Report) {
  const rows = nodes.flatMap(({ node, directories }) => directories.map((directory) => ({ node, ...directory })));
  const notices = [
    ...nodes.flatMap(({ node, error }) => (error ? [`${node}: ${explain(error)}`] : [])),
    ...rows.flatMap(({ node, problems }) =>
      problems.flatMap(({ examples }) => examples.map((example) => `${node}: ${example}`)),
    ),
  ];
  return (
    <>
      {notices.map((notice) => (
        <Notice key={notice}>{visible(notice)}</Notice>
      ))}
      <Card>
        <Table
          rows={rows}
          id={({ node, name }) => `${node}/${name}`}
          empty="No replicated directories"
          columns={[
            ["Node", ({ node }) => node],
            ["Directory", ({ path }) => visible(path)],
            ["State", ({ state }) => <Badge state={state === "current" ? "up-to-date" : state} />],
            ["Files", ({ files }) => number(files)],
            ["Size", (directory) => bytes(directory.bytes)],
            ["Copied to", ({ followers }) => <Tags items={followers} />],
            ["Conflicts", ({ conflicts }) => <Figure warn={conflicts > 0}>{number(conflicts)}</Figure>],
            ["Trash", ({ trash_files }) => number(trash_files)],
          ]}
        />
      </Card>
    </>
  );
}
