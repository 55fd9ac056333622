// The page frame: navigation, connection status, and the current page.

import { Boundary } from "./boundary";
import { ClusterPage } from "./pages/cluster";
import { GroupsPage } from "./pages/groups";
import { IngestPage } from "./pages/ingest";
import { Overview } from "./pages/overview";
import { SchemasPage } from "./pages/schemas";
import { TopicsPage } from "./pages/topics";
import { useLive, type Live } from "./live";
import { link, useRoute } from "./route";
import { useTheme, type Choice } from "./theme";

const PAGES: [string, string][] = [
  ["", "Overview"],
  ["cluster", "Cluster"],
  ["topics", "Topics"],
  ["groups", "Groups"],
  ["schemas", "Schemas"],
  ["ingest", "Ingest"],
];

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

/// Without a login, some clusters serve the page and refuse its data.
function Session({ refused }: { refused: boolean }) {
  const user = userName();
  if (user === undefined) {
    return refused ? (
      <a className="quiet" href="/login">
        Log in
      </a>
    ) : null;
  }
  const logOut = () => fetch("/logout", { method: "POST" }).finally(() => location.reload());
  return (
    <button type="button" className="quiet" onClick={logOut} title={`Logged in as ${user}`}>
      Log out <span className="user">{user}</span>
    </button>
  );
}

function Banner({ live }: { live: Live }) {
  if (live.status === "refused") {
    return (
      <div className="banner bad" role="alert">
        {live.refusal}. The dashboard needs this right: <code>strandline acl add --user NAME --cluster --allow describe</code>
      </div>
    );
  }
  if (live.status === "lost") {
    return (
      <div className="banner bad" role="alert">
        This gateway does not answer. Reconnecting; the data shown may be out of date.
      </div>
    );
  }
  if (live.cluster !== null && !live.cluster.reachable) {
    return (
      <div className="banner bad" role="alert">
        No node answers this gateway. Retrying; the cluster data shown may be out of date.
      </div>
    );
  }
  return null;
}

export function App() {
  const live = useLive();
  const route = useRoute();
  const [choice, choose, theme] = useTheme();
  const page = route.parts[0] ?? "";
  const [next, themeName] = THEMES[choice];
  const isEmpty = live.status === "refused" && live.cluster === null;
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
          Strandline
        </a>
        <nav aria-label="Pages">
          {PAGES.map(([path, title]) => (
            <a key={path} href={link(path)} aria-current={page === path ? "page" : undefined}>
              {title}
            </a>
          ))}
        </nav>
        <div className="top-end">
          <span className={`live ${live.status}`} role="status">
            {status}
          </span>
          <button type="button" className="quiet" onClick={() => choose(next)} title="Theme: light, dark or system">
            {themeName}
          </button>
          <a className="quiet docs" href="/docs">
            API
          </a>
          <Session refused={live.status === "refused"} />
        </div>
      </header>
      <Banner live={live} />
      <main id="main" tabIndex={-1}>
        <Boundary key={route.parts.join("/")}>
          {page === "" && !isEmpty && <Overview live={live} theme={theme} />}
          {page === "cluster" && !isEmpty && <ClusterPage live={live} />}
          {page === "topics" && <TopicsPage name={route.parts[1]} parameters={route.parameters} />}
          {page === "groups" && <GroupsPage name={route.parts[1]} />}
          {page === "schemas" && <SchemasPage subject={route.parts[1]} parameters={route.parameters} />}
          {page === "ingest" && <IngestPage theme={theme} />}
        </Boundary>
        {!PAGES.some(([path]) => path === page) && <p className="muted">This page does not exist.</p>}
      </main>
    </>
  );
}
