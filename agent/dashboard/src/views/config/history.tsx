// A file's versions, with diffs and rollback.
import { ifCurrent, query, request } from "../../api";
import { visible } from "../../format";
import { t } from "../../i18n";
import { useApi } from "../../resource";
import { Badge, Card, Tags, Time } from "../../ui/basics";
import { Dialog, Opener, type Values } from "../../ui/dialog";
import { Reason } from "../../ui/inputs";
import { Table } from "../../ui/table";
import { Changes } from "./changes";
import { fileTarget, type Comparison, type FileProps, type Version } from "./model";

export function History({ file, versions }: FileProps & { versions: Version[] }) {
  const target = fileTarget(file);
  const current = file.current?.version;
  return (
    <Card>
      <Table
        rows={versions}
        id={({ version }) => version}
        empty="Nothing here yet"
        columns={[
          ["Version", ({ version }) => <Tags items={[version]} />],
          [
            "State",
            (each) => (
              <>
                <Badge state={each.deleted ? "deleted" : each.version === current ? "current" : each.state} />{" "}
                {each.conflict && <Badge state="conflict" />}
                <small>{visible(each.reason ?? "")}</small>
              </>
            ),
          ],
          ["Message", ({ message }) => message],
          ["Author", ({ author }) => author],
          ["Time", ({ time }) => <Time at={time} />],
        ]}
        actions={(each) => {
          const previous = versions.slice(versions.indexOf(each) + 1).find(({ state }) => state === "released");
          return (
            <>
              {each.version !== current && !each.deleted && !file.gray && (
                <Opener label="Roll back" needs="write">
                  <Rollback target={target} version={each.version} />
                </Opener>
              )}
              <Opener label="Changes" needs="read" disabled={!previous}>
                <Compare target={target} from={previous?.version ?? ""} to={each.version} />
              </Opener>
            </>
          );
        }}
      />
    </Card>
  );
}

function Compare({ target, from, to }: { target: string; from: string; to: string }) {
  const comparison = useApi<Comparison>(`${target}/diff${query({ from, to })}`, 0);
  return (
    <Dialog label="Changes" subject={`${from} → ${to}`}>
      <Changes of={comparison} />
    </Dialog>
  );
}

function Rollback({ target, version }: { target: string; version: string }) {
  const comparison = useApi<Comparison>(`${target}/diff${query({ to: version })}`, 0);
  const rollBack = (values: Values) =>
    request("POST", `${target}/rollback${query(values)}`, {
      body: { version },
      headers: ifCurrent(comparison.data?.from),
    });
  return (
    <Dialog label="Roll back" subject={version} disabled={!comparison.data} run={rollBack}>
      <p>{t("These changes are published to all nodes.")}</p>
      <Changes of={comparison} />
      <Reason label="Message" name="message" />
    </Dialog>
  );
}
