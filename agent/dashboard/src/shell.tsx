// Navigation, connection state and the current view.
import {
  Archive,
  Bell,
  Braces,
  Cable,
  CalendarClock,
  ChartLine,
  Database,
  FileCog,
  FolderSync,
  History,
  LayoutDashboard,
  LogOut,
  Menu,
  ScrollText,
  Send,
  Server,
  Split,
  type IconNode,
} from "lucide";
import type { ComponentType } from "preact";
import { useContext, useEffect, useErrorBoundary, useRef, useState } from "preact/hooks";
import { tenant } from "./api";
import { IdentityContext, loadCluster, type Cluster, type ClusterProps } from "./cluster";
import { localTime } from "./format";
import { t, term, type Message } from "./i18n";
import { useResource, type Resource } from "./resource";
import { link, route } from "./router";
import { signOut } from "./sign-in";
import { useStore } from "./store";
import { Icon } from "./ui/basics";
import { Preferences } from "./ui/preferences";
import { Failure, Loaded } from "./ui/states";
import { Toast } from "./ui/toast";
import { useUnusedViews } from "./usage";
import { Activity } from "./views/activity";
import { AlertCount, Alerts, useOpenAlerts } from "./views/alerts";
import { Backups } from "./views/backups";
import { Charts } from "./views/charts";
import { Configuration } from "./views/config/list";
import { Data } from "./views/data";
import { DatabaseView } from "./views/database";
import { Directories } from "./views/directories";
import { Jobs } from "./views/jobs";
import { Links } from "./views/links";
import { Logs } from "./views/logs";
import { Nodes } from "./views/nodes";
import { Overview } from "./views/overview";
import { Sinks } from "./views/sinks";
import { TrafficSplit } from "./views/traffic-split";

const POLL_MS = 750;

/** The headings of the menu. A view moves to the last one while its feature is unused. */
const SECTIONS = ["Cluster", "Data", "Monitoring", "Not in use"] as const;

/** A view shows either the cluster or one tenant's data. */
type View = { id: string; title: Message; icon: IconNode; section: (typeof SECTIONS)[number] } & (
  { OfCluster: ComponentType<ClusterProps> } | { OfTenant: ComponentType }
);

const VIEWS: View[] = [
  { id: "overview", title: "Overview", icon: LayoutDashboard, OfCluster: Overview, section: "Cluster" },
  { id: "nodes", title: "Nodes", icon: Server, OfCluster: Nodes, section: "Cluster" },
  { id: "jobs", title: "Jobs", icon: CalendarClock, OfCluster: Jobs, section: "Cluster" },
  { id: "migration", title: "Traffic split", icon: Split, OfCluster: TrafficSplit, section: "Cluster" },
  { id: "links", title: "Links", icon: Cable, OfCluster: Links, section: "Cluster" },
  { id: "data", title: "Documents", icon: Braces, OfTenant: Data, section: "Data" },
  { id: "config", title: "Configuration", icon: FileCog, OfTenant: Configuration, section: "Data" },
  { id: "database", title: "Database", icon: Database, OfCluster: DatabaseView, section: "Data" },
  { id: "directories", title: "Directories", icon: FolderSync, OfCluster: Directories, section: "Data" },
  { id: "sinks", title: "Sinks", icon: Send, OfCluster: Sinks, section: "Data" },
  { id: "backups", title: "Backups", icon: Archive, OfCluster: Backups, section: "Data" },
  { id: "charts", title: "Charts", icon: ChartLine, OfCluster: Charts, section: "Monitoring" },
  { id: "alerts", title: "Alerts", icon: Bell, OfCluster: Alerts, section: "Monitoring" },
  { id: "logs", title: "Logs", icon: ScrollText, OfCluster: Logs, section: "Monitoring" },
  { id: "activity", title: "Events and audit", icon: History, OfCluster: Activity, section: "Monitoring" },
];

export function Shell() {
  const identity = useContext(IdentityContext);
  const cluster = useResource(identity.tenant ? null : "cluster", loadCluster, POLL_MS);
  const alerts = useOpenAlerts(cluster.data);
  const unused = useUnusedViews(cluster.data);
  const requested = useStore(route).view;
  const selectedTenant = useStore(tenant);
  const [menuOpen, setMenuOpen] = useState(false);
  const heading = useRef<HTMLHeadingElement>(null);
  const views = VIEWS.filter((view) => !identity.tenant || "OfTenant" in view);
  const view = views.find(({ id }) => id === requested) ?? views[0];
  const scope = identity.tenant ?? cluster.data?.cluster;
  const title = view && t(view.title);

  useEffect(() => {
    document.title = [title, scope, "Basic Agent"].filter(Boolean).join(" · ");
  }, [title, scope]);

  function enterView() {
    setMenuOpen(false);
    heading.current?.focus();
  }

  return (
    <div class="shell">
      <aside class={menuOpen ? "open" : undefined}>
        <button class="skip" onClick={enterView}>
          {t("Skip to content")}
        </button>
        <div class="brand">
          <img src="assets/icon.svg" alt="" width={32} height={32} />
          <div>
            <strong>Basic Agent</strong>
            <small>{scope}</small>
          </div>
          <AlertCount alerts={alerts} />
          <button class="quiet" aria-label={t("Menu")} aria-expanded={menuOpen} onClick={() => setMenuOpen(!menuOpen)}>
            <Icon of={Menu} />
          </button>
        </div>
        <nav>
          {SECTIONS.map((section) => {
            const listed = views.filter((view) => section === (unused.includes(view.id) ? "Not in use" : view.section));
            if (!listed.length) return null;
            return (
              <div
                key={section}
                role="group"
                aria-label={t(section)}
                class={section === "Not in use" ? "unused" : undefined}
              >
                <small aria-hidden="true">{t(section)}</small>
                {listed.map(({ id, title, icon }) => (
                  <a key={id} href={link(id)} aria-current={id === view?.id && "page"} onClick={enterView}>
                    <Icon of={icon} />
                    {t(title)}
                    {id === "alerts" && <AlertCount alerts={alerts} />}
                  </a>
                ))}
              </div>
            );
          })}
        </nav>
        <footer>
          {identity.name && (
            <div class="identity">
              <div>
                {identity.name}
                <small>{term(identity.role)}</small>
              </div>
              <button class="quiet" aria-label={t("Sign out")} onClick={signOut}>
                <Icon of={LogOut} />
              </button>
            </div>
          )}
          <Preferences />
          <small>
            {cluster.data && `v${cluster.data.version} · `}
            <a href="assets/licenses.txt">{t("Licenses")}</a>
          </small>
        </footer>
      </aside>
      <main>
        <header>
          <h1 ref={heading} tabIndex={-1}>
            {title}
          </h1>
          {cluster.data && (
            <span class={`badge ${cluster.error ? "bad" : "good"}`}>
              {cluster.error ? t("Disconnected") : t("Live from {0}", cluster.data.self)}
            </span>
          )}
        </header>
        {view && <Content key={`${view.id}/${selectedTenant}`} view={view} cluster={cluster} />}
        <Toast />
      </main>
    </div>
  );
}

function Content({ view, cluster }: { view: View; cluster: Resource<Cluster> }) {
  const [crash] = useErrorBoundary(console.error) as [Error | undefined, unknown];
  if (crash) return <Failure error={{ message: t("This view failed. Reload the page."), next: crash.message }} />;
  const stale = cluster.error && cluster.data;
  return (
    <>
      {stale && (
        <Failure
          error={{
            message: t("Reconnecting to {0}. This is the state at {1}.", stale.self, localTime(stale.loaded)),
            next: t("Every other agent serves this dashboard too."),
          }}
        />
      )}
      <div class={stale ? "stack stale" : "stack"}>
        {"OfTenant" in view ? (
          <view.OfTenant />
        ) : (
          <Loaded from={stale ? { data: stale } : cluster}>{(data) => <view.OfCluster cluster={data} />}</Loaded>
        )}
      </div>
    </>
  );
}
