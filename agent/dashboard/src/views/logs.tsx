// Searches and follows the logs of all nodes.
import { Pause, Play, ScrollText } from "lucide";
import { useLayoutEffect, useMemo, useRef } from "preact/hooks";
import { json, query } from "../api";
import { fanOutInterval, type ClusterProps, type FanOut } from "../cluster";
import { localTime, visible } from "../format";
import { t, term } from "../i18n";
import { useResource } from "../resource";
import { linkHere, route, setParams } from "../router";
import { Card, Icon, tone } from "../ui/basics";
import { Filter, Search } from "../ui/inputs";
import { Empty, Loaded, Unreachable } from "../ui/states";

const LINES_MAX = 500;
/** The level and Rust module that begin the agent's own lines. */
const AGENT_PREFIX = /^[A-Z]+ basic_[\w:]+: /;

interface Line {
  time: string;
  node: string;
  source: string;
  level: string;
  text: string;
}

interface Page extends FanOut {
  lines: Line[];
  more: boolean;
  cursor: string;
}

export function Logs({ cluster }: ClusterProps) {
  const { node, grep, syntax, level, source, until, paused } = route.value.params;
  const pattern = syntax === "regex" ? grep : grep?.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");
  const filter = { all: !node, node, grep: pattern && `(?i)${pattern}`, level, source, until, limit: LINES_MAX };
  const following = !paused && !until;

  async function load(previous?: Page): Promise<Page> {
    if (previous) {
      const page = await json<Page>("GET", `logs${query({ ...filter, after: previous.cursor })}`);
      const lines = [...previous.lines, ...page.lines];
      // In a flood, start again from the newest lines instead of falling behind.
      if (!page.more)
        return { ...page, lines: lines.slice(-LINES_MAX), more: previous.more || lines.length > LINES_MAX };
    }
    return json<Page>("GET", `logs${query(filter)}`);
  }

  const page = useResource(query(filter), load, following ? fanOutInterval(cluster) : 0);
  return (
    <>
      <div class="row toolbar">
        <Search param="grep" label="Search the logs" />
        <Filter
          param="syntax"
          label="Search syntax"
          all="Plain text"
          options={["regex"]}
          name={() => t("Regular expression")}
        />
        <Filter param="node" label="Node" all="All nodes" options={cluster.agents} />
        <Filter param="level" label="Minimum level" all="All levels" options={["info", "warn", "error"]} name={term} />
        <Filter param="source" label="Source" all="All sources" options={["agent", "app"]} name={term} />
        <button onClick={() => setParams({ paused: following, until: null })}>
          <Icon of={following ? Pause : Play} />
          {t(following ? "Pause" : "Follow")}
        </button>
      </div>
      <Unreachable of={page.data} />
      <Card>
        <Loaded from={page}>
          {(data) => (data.lines.length ? <Lines {...data} /> : <Empty icon={ScrollText} title="Nothing matches" />)}
        </Loaded>
      </Card>
    </>
  );
}

function Lines({ lines, more }: Page) {
  const box = useRef<HTMLDivElement>(null);
  const atEnd = useRef(true);
  useLayoutEffect(() => {
    if (atEnd.current) box.current?.scrollTo(0, box.current.scrollHeight);
  }, [lines]);
  const rows = useMemo(
    () =>
      lines.map((line) => (
        <div key={line} class={tone(line.level)}>
          <time dateTime={line.time} title={line.time}>
            {localTime(line.time).slice(5)}
          </time>
          <b>{line.level}</b>
          <span>
            {line.node} {visible(line.source)}
          </span>
          <samp title={AGENT_PREFIX.exec(line.text)?.[0]}>{visible(line.text.replace(AGENT_PREFIX, ""))}</samp>
        </div>
      )),
    [lines],
  );
  return (
    <div
      ref={box}
      class="log"
      role="log"
      aria-live="off"
      aria-label={t("Logs")}
      tabIndex={0}
      onScroll={({ currentTarget: log }) => (atEnd.current = log.scrollHeight - log.scrollTop - log.clientHeight < 40)}
    >
      {more && <a href={linkHere({ until: lines[0]?.time })}>{t("Older lines")}</a>}
      {rows}
    </div>
  );
}
