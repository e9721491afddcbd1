// A gray release in progress, and who runs which version.
import { useState } from "preact/hooks";
import { by, post, query } from "../../api";
import type { FanOut } from "../../cluster";
import { visible } from "../../format";
import { t, term } from "../../i18n";
import { useApi } from "../../resource";
import { Badge, Card, Facts, Tags, Time } from "../../ui/basics";
import { Action, type Values } from "../../ui/dialog";
import { Field } from "../../ui/inputs";
import { Loaded, Unreachable } from "../../ui/states";
import { Table } from "../../ui/table";
import { Changes } from "./changes";
import { fileTarget, type Comparison, type FileProps, type Version } from "./model";

interface Listener {
  node: string;
  name: string;
  kind: string;
  version: string | null;
  state: string;
  error?: string;
}

export function GrayRelease({ file, gray }: FileProps & { gray: Version }) {
  const target = `${fileTarget(file)}/release${query({ base: gray.version, by })}`;
  const comparison = useApi<Comparison>(`${fileTarget(file)}/diff${query({ to: gray.version })}`, 0);
  const common = { needs: "write", subject: gray.version } as const;
  const widen = ({ nodes, labels, percent }: Values) =>
    post(target, {
      action: "widen",
      nodes: nodes?.split(","),
      labels: labels && Object.fromEntries(labels.split(",").map((pair) => pair.split(/=(.*)/) as [string, string])),
      percent: percent && Number(percent),
    });
  return (
    <Card
      title={t("Gray release of {0}", gray.version)}
      actions={
        <>
          <Action {...common} label="Abort" look="danger" run={() => post(target, { action: "abort" })}>
            <p>{t("Its nodes return to the current version.")}</p>
          </Action>
          <Action {...common} label="Widen" run={widen}>
            <Audience />
          </Action>
          <Action {...common} label="Promote" look="primary" run={() => post(target, { action: "promote" })}>
            <p>{t("These changes are published to all nodes.")}</p>
            <Changes of={comparison} />
          </Action>
        </>
      }
    >
      <div class="padded">
        <Facts
          items={[
            ["Nodes", <Tags items={gray.nodes ?? []} />],
            ["Message", visible(gray.message ?? "")],
            [
              "Author",
              <>
                {visible(gray.author)} · <Time at={gray.time} />
              </>,
            ],
          ]}
        />
      </div>
    </Card>
  );
}

/** Form fields that choose the nodes of a release. */
export function Audience({ allowAll }: { allowAll?: boolean }) {
  const [kind, setKind] = useState(allowAll ? "all" : "percent");
  return (
    <div class="fields">
      <Field label="Release to">
        <select value={kind} onChange={(event) => setKind(event.currentTarget.value)}>
          {allowAll && <option value="all">{t("All nodes")}</option>}
          <option value="percent">{t("A percentage of nodes")}</option>
          <option value="nodes">{t("Named nodes")}</option>
          <option value="labels">{t("Nodes with labels")}</option>
        </select>
      </Field>
      {kind === "percent" && (
        <Field label="Percentage">
          <input name="percent" type="number" required min={1} max={100} />
        </Field>
      )}
      {kind === "nodes" && (
        <Field label="Nodes">
          <input name="nodes" required placeholder="n1,n2" />
        </Field>
      )}
      {kind === "labels" && (
        <Field label="Labels">
          <input name="labels" required pattern="[^,=]+=[^,]*(,[^,=]+=[^,]*)*" placeholder="zone=a,tier=canary" />
        </Field>
      )}
    </div>
  );
}

export function Listeners({ file }: FileProps) {
  const report = useApi<FanOut & { listeners: Listener[] }>(`${fileTarget(file)}/listeners`);
  return (
    <Card>
      <Unreachable of={report.data} />
      <Loaded from={report}>
        {({ listeners }) => (
          <Table
            rows={listeners}
            empty="Nothing listens to this file"
            columns={[
              ["Node", ({ node }) => <strong>{node}</strong>],
              [
                "Name",
                ({ name, kind }) => (
                  <>
                    {visible(name)}
                    <small>{term(kind)}</small>
                  </>
                ),
              ],
              [
                "Version",
                ({ version }) =>
                  version && (
                    <>
                      <Tags items={[version]} /> {version === file.gray?.version && <Badge state="gray" />}
                    </>
                  ),
              ],
              [
                "State",
                ({ state, error }) => (
                  <>
                    <Badge state={state} />
                    <small>{visible(error ?? "")}</small>
                  </>
                ),
              ],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}
