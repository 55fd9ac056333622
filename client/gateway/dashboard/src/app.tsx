// The page frame: navigation, connection status, and the current page.

import { useEffect, useRef } from "react";
import { Boundary } from "./boundary";
import { AccessPage } from "./pages/access";
import { Account, AccountPage, hasMembership, userOf } from "./pages/account";
import { ClusterPage } from "./pages/cluster";
import { GroupsPage } from "./pages/groups";
import { IngestPage } from "./pages/ingest";
import { LinksPage } from "./pages/links";
import { NodePage } from "./pages/node_config";
import { Overview } from "./pages/overview";
import { QueuesPage } from "./pages/queues";
import { SchemasPage } from "./pages/schemas";
import { TopicsPage } from "./pages/topics";
import { TransactionsPage } from "./pages/transactions";
import { startLive, useLive, type Live } from "./live";
import { useRights, type Me } from "./rights";
import { link, useRoute, type Route } from "./route";
import { useTheme, type Choice } from "./theme";
import { Empty, Panel } from "./ui";
import { useVisiblePages } from "./visible";

const PAGES: [string, string][] = [
  ["", "Overview"],
  ["cluster", "Cluster"],
  ["topics", "Topics"],
  ["groups", "Groups"],
  ["queues", "Queues"],
  ["schemas", "Schemas"],
  ["ingest", "Ingest"],
  ["links", "Links"],
  ["access", "Access"],
];

/// The page about the user, which has its link beside the logout.
const ACCOUNT = "account";
const TITLES = new Map([...PAGES, [ACCOUNT, "Account"]]);

/// Pages that need the right to describe the cluster.
const OF_CLUSTER = ["", "cluster", "links", "access"];

const THEMES: Record<Choice, [Choice, string]> = {
  system: ["light", "◐ System"],
  light: ["dark", "○ Light"],
  dark: ["system", "● Dark"],
};

/// Name of the user who has logged in with the form, from the cookie for this port.
function userName(): string | undefined {
  const cookies = document.cookie.split("; ").map((cookie) => cookie.split("="));
  const find = (wanted: (name: string) => boolean) => cookies.find(([name]) => wanted(name ?? ""))?.[1];
  // A proxy may have another port than the gateway.
  const name = find((name) => name === `strandline_user_${location.port}`) ?? find((name) => name.startsWith("strandline_user"));
  return name === undefined || name === "" ? undefined : decodeURIComponent(name);
}

async function logOut() {
  const response = await fetch("logout", { method: "POST" }).catch(() => undefined);
  if (response?.ok !== true) alert("The cluster has not confirmed the logout, so your session may still be valid.");
  location.reload();
}

/// Without a login, some clusters serve the page and refuse its data or changes.
function Session({ me, refused }: { me: Me | undefined; refused: boolean }) {
  const user = me?.signedOn === true ? userOf(me) : userName();
  if (user === undefined) {
    return refused ? (
      <a className="quiet" href="login">
        Log in
      </a>
    ) : null;
  }
  return (
    <button type="button" className="quiet" onClick={logOut} title={`Logged in as ${user}`}>
      Log out <span className="user">{user}</span>
    </button>
  );
}

function NotAllowed({ me }: { me: Me | undefined }) {
  const holder = me !== undefined && me.roles.length > 0 ? "--role NAME" : "--user NAME";
  return (
    <>
      <Panel>
        <Empty title="You may not describe the cluster">
          This page needs that permission. An administrator can allow it: <code>strandline acl add {holder} --cluster --allow describe</code>
        </Empty>
      </Panel>
      {hasMembership(me) && <Account me={me} />}
    </>
  );
}

function Banner({ live }: { live: Live }) {
  if (live.status === "lost") {
    return (
      <div className="banner bad" role="alert">
        This gateway does not respond. Reconnecting; the data shown may be out of date.
      </div>
    );
  }
  if (live.cluster !== null && !live.cluster.reachable) {
    return (
      <div className="banner bad" role="alert">
        No node responds to this gateway. Retrying; the cluster data shown may be out of date.
      </div>
    );
  }
  return null;
}

/// The operator's name for the cluster, or else the beginning of its id.
function ClusterName({ name, id }: { name: string | undefined; id: string | undefined }) {
  if (name) return <span className="cluster-name" title={`Cluster ${name}`}>{name}</span>;
  if (!id) return null;
  return <span className="cluster-name unnamed" title={`Cluster ${id}. The configuration key cluster.name gives it a name.`}>{id.slice(0, 8)}</span>;
}

/// A narrow tab shows only the beginning, so the cluster's name and the most specific part come first, such as
/// "production · Settings · orders · Topics · Strandline".
function titleOf(clusterName: string | undefined, page: string, { parts, parameters }: Route): string {
  const capital = (word: string) => word.charAt(0).toUpperCase() + word.slice(1);
  const tab = parameters.get("tab") ?? "";
  const view = tab === "failed" || tab === "dead" ? "Dead letters" : capital(tab) || parameters.get("filter");
  const thing = page !== "cluster" ? parts[1] : parts[1] === "nodes" ? `Node ${parts[2]}` : capital(parts[1] ?? "");
  return [clusterName, view, page === "queues" && parts[2], thing, TITLES.get(page) ?? "Not found", "Strandline"].filter(Boolean).join(" · ");
}

function ClusterView({ live, route: { parts } }: { live: Live; route: Route }) {
  if (parts[1] === "nodes" && parts[2] !== undefined) return <NodePage node={parts[2]} />;
  return parts[1] === "transactions" ? <TransactionsPage /> : <ClusterPage live={live} />;
}

export function App() {
  const live = useLive();
  const route = useRoute();
  const [choice, choose, theme] = useTheme();
  const cluster = useRights();
  const isLimited = cluster.known && !cluster.may("describe");
  const visible = useVisiblePages(PAGES.map(([path]) => path));
  const page = route.parts[0] ?? visible?.[0] ?? "";
  const seesCluster = cluster.may("describe");
  useEffect(() => void (seesCluster && startLive()), [seesCluster]);
  const clusterName = cluster.me?.clusterName;
  const title = titleOf(clusterName, page, route);
  useEffect(() => void (document.title = title), [title]);
  const path = route.parts.join("/");
  const shownPath = useRef(path);
  useEffect(() => {
    // The link that led here is gone with its page, and the keyboard would begin at the top again.
    if (shownPath.current !== path && document.activeElement === document.body) document.getElementById("main")?.focus({ preventScroll: true });
    shownPath.current = path;
  }, [path]);
  const [next, themeName] = THEMES[choice];
  const isRefused = isLimited || (live.status === "refused" && live.cluster === null);
  const showsCluster = cluster.known && !isRefused;
  const status = { connecting: "Connecting", live: "Live", lost: "Not connected", refused: "Not allowed" }[live.status];
  return (
    <>
      <a className="skip" href="#main" onClick={(event) => (event.preventDefault(), document.getElementById("main")?.focus())}>
        Skip to content
      </a>
      <header className="top">
        <a className="brand" href={link()}>
          <svg viewBox="0 0 32 32" aria-hidden="true">
            <path d="M3 10c4.3-4.5 8.7 4.500 13 0s8.700 4.500 13 0M3 17c4.300-4.500 8.700 4.500 13 0s8.700 4.500 13 0M3 24c4.300-4.500 8.700 4.500 13 0s8.700 4.500 13 0" />
          </svg>
          <span>Strandline</span>
        </a>
        <ClusterName name={clusterName} id={live.cluster?.clusterId} />
        <nav aria-label="Pages">
          {PAGES.filter(([path]) => visible?.includes(path)).map(([path, title]) => (
            <a key={path} href={link(path)} aria-current={page === path ? "page" : undefined}>
              {title}
            </a>
          ))}
        </nav>
        <div className="top-end">
          {!isLimited && (
            <span className={`live ${live.status}`} role="status">
              {status}
            </span>
          )}
          <button type="button" className="quiet" onClick={() => choose(next)} title="Theme: light, dark or system">
            {themeName}
          </button>
          <a className="quiet docs" href="docs">
            API
          </a>
          {hasMembership(cluster.me) && (
            <a className="quiet account-link" href={link(ACCOUNT)} title="Your name, roles and groups">
              Account
            </a>
          )}
          <Session me={cluster.me} refused={isRefused || cluster.me?.rulesApply === true} />
        </div>
      </header>
      {!isLimited && <Banner live={live} />}
      <main id="main" tabIndex={-1}>
        <Boundary key={path}>
          {page === "" && showsCluster && <Overview live={live} theme={theme} />}
          {page === "cluster" && showsCluster && <ClusterView live={live} route={route} />}
          {page === "links" && showsCluster && <LinksPage topic={route.parts[1]} />}
          {page === "access" && showsCluster && <AccessPage />}
          {OF_CLUSTER.includes(page) && isRefused && visible !== undefined && <NotAllowed me={cluster.me} />}
          {page === ACCOUNT && <AccountPage />}
          {page === "topics" && <TopicsPage name={route.parts[1]} theme={theme} />}
          {page === "groups" && <GroupsPage name={route.parts[1]} theme={theme} />}
          {page === "queues" && <QueuesPage topic={route.parts[1]} group={route.parts[2]} />}
          {page === "schemas" && <SchemasPage subject={route.parts[1]} parameters={route.parameters} />}
          {page === "ingest" && <IngestPage theme={theme} />}
        </Boundary>
        {!TITLES.has(page) && <p className="muted">This page does not exist.</p>}
      </main>
    </>
  );
}
