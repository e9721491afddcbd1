// Links to other clusters, and the promotion of a standby.
import { Cable } from "lucide";
import { path, post } from "../api";
import { LAG_HIGH_MS } from "../cluster";
import { duration, localTime, visible } from "../format";
import { t, term } from "../i18n";
import { useApi } from "../resource";
import { Badge, Card, Facts, Figure, Snippet, Time } from "../ui/basics";
import { Action } from "../ui/dialog";
import { Reason } from "../ui/inputs";
import { Empty, Loaded, Notice } from "../ui/states";
import { Table } from "../ui/table";

/** Shorter than the request's timeout, so that the agent can explain a slow handover. */
const HANDOVER_MS = 20_000;

interface Link {
  name: string;
  cluster: string | null;
  state: string;
  cause: string | null;
  role: string;
  grant: { no_promote: boolean };
  carrier: string | null;
  lag_ms: number | null;
  recovery_point: string | null;
  remote: { nodes: number; serving: number; errors: number } | null;
}

export const Links = () => (
  <Loaded from={useApi<{ items: Link[] }>("links", 2000)}>
    {({ items }) => (
      <Card>
        {items.length ? (
          <LinkTable links={items} />
        ) : (
          <Empty icon={Cable} title="No linked clusters">
            {t("A link copies data to another cluster, such as a standby. Create an invitation in the primary:")}
            <Snippet text="basic-agent link invite dr --collections '*'" />
          </Empty>
        )}
      </Card>
    )}
  </Loaded>
);

const LinkTable = ({ links }: { links: Link[] }) => (
  <Table
    rows={links}
    id={({ name }) => name}
    empty="No linked clusters"
    columns={[
      [
        "Link",
        ({ name, cluster }) => (
          <>
            <strong>{name}</strong>
            <small>{visible(cluster ?? "")}</small>
          </>
        ),
      ],
      [
        "State",
        ({ state, cause }) => (
          <>
            <Badge state={state} />
            <small>{visible(cause ?? "")}</small>
          </>
        ),
      ],
      ["Our role", ({ role }) => term(role)],
      ["Lag", ({ lag_ms }) => <Figure warn={(lag_ms ?? 0) >= LAG_HIGH_MS}>{duration(lag_ms)}</Figure>],
      ["Recovery point", ({ recovery_point }) => <Time at={recovery_point} />],
      ["Carrier", ({ carrier }) => carrier],
      [
        "Their health",
        // Without a connection, the last report is out of date.
        ({ carrier, remote }) =>
          carrier &&
          remote && (
            <>
              <Figure bad={!remote.serving} warn={remote.errors > 0}>
                {t("{0} of {1} serving", remote.serving, remote.nodes)}
              </Figure>
              {remote.errors > 0 && <small>{t("Errors: {0}", remote.errors)}</small>}
            </>
          ),
      ],
    ]}
    actions={(link) =>
      !["invited", "expired"].includes(link.state) && (
        <>
          <PauseOrResume {...link} />
          <Promote {...link} />
        </>
      )
    }
  />
);

const PauseOrResume = ({ name, state }: Link) =>
  state === "paused" ? (
    <Action label="Resume" subject={name} run={(reason) => post(path`links/${name}/resume`, reason)}>
      <p>{t("The transfer continues where it stopped. If the other cluster paused the link, resume it there.")}</p>
      <Reason />
    </Action>
  ) : (
    // A disconnected link does not report a pause, so it could not be resumed here.
    <Action
      label="Pause"
      subject={name}
      disabled={state === "disconnected"}
      run={(reason) => post(path`links/${name}/pause`, reason)}
    >
      <p>{t("The transfer stops in both directions. Nothing is lost.")}</p>
      <Reason />
    </Action>
  );

/** The two labels differ, so an open dialog closes instead of turning into a forced promotion. */
function Promote({ name, state, role, grant, recovery_point, lag_ms }: Link) {
  const force = state !== "connected";
  if (grant.no_promote || !["standby", "switching"].includes(role)) return null;
  return (
    <Action
      label={force ? "Force promotion" : "Make primary"}
      look={force ? "danger" : undefined}
      subject={name}
      run={(reason) => post(path`links/${name}/promote`, { force, timeout_ms: HANDOVER_MS, ...reason })}
    >
      <Facts
        items={[
          ["Recovery point", recovery_point ? localTime(recovery_point) : t("No complete copy has arrived")],
          ["Lag", lag_ms !== null && duration(lag_ms)],
        ]}
      />
      {force ? (
        <Notice>
          {t(
            "The primary cannot hand over. Its writes after the recovery point are missing until the link is connected again. Keep clients away from it.",
          )}
        </Notice>
      ) : (
        <p>{t("The primary hands over first, so no write is lost. Both clusters refuse writes meanwhile.")}</p>
      )}
      <Reason />
    </Action>
  );
}
