// The frame around all views: the login, the navigation, and the banner.

import "./frame.css";
import type { ComponentChildren } from "preact";
import { useEffect, useErrorBoundary, useMemo } from "preact/hooks";
import {
  authChanges,
  call,
  loginName,
  logOut,
  renewLogin,
  toApiError,
  within,
} from "../api/client";
import type { Info } from "../api/types";
import { ClusterState, useCluster } from "../cluster/state";
import { type Load, useLoad } from "../hooks";
import { href, replace, useRoute } from "../router";
import { InfoContext, useInfo } from "../session";
import { Badge, Button, Empty, Failure, formatTime, Notice } from "../ui";
import { Login } from "./login";
import { Shortcuts } from "./shortcuts";
import { ThemeSwitch } from "./theme";
import { firstView, offeredViews, type View } from "./views";

/** With these times, the banner appears within about ten seconds. */
const HEARTBEAT_MS = 3000;
const HEARTBEAT_TIMEOUT_MS = 8000;

export function App() {
  const heartbeat = useLoad(loadInfo, [], HEARTBEAT_MS);
  const info = useMemo(() => heartbeat.data, [JSON.stringify(heartbeat.data)]);
  if (!info) {
    return (
      <Entrance>
        {heartbeat.error ? <Failure error={heartbeat.error} /> : <Empty>Connecting…</Empty>}
        {heartbeat.error?.denied && <p>Open the URL that etcdctl console has printed.</p>}
      </Entrance>
    );
  }
  if (info.needs_login) {
    return (
      <Entrance>
        <Login source={info.source} onLogin={heartbeat.reload} />
      </Entrance>
    );
  }
  return (
    <InfoContext.Provider value={info}>
      <ClusterState key={info.user}>
        <Frame heartbeat={heartbeat} />
      </ClusterState>
    </InfoContext.Provider>
  );
}

/** The last answer of `info`, and the value of `authChanges` before it was asked for. */
let known: { info: Info; changes: number } | undefined;

/**
 * etcd appends an entry to its log for each question about users. So for a cluster that may run
 * etcd, they are repeated only after a login, or after a change by this page.
 */
async function loadInfo(signal: AbortSignal): Promise<Info> {
  const limit = () => within(HEARTBEAT_TIMEOUT_MS, signal);
  const last = known?.changes === authChanges ? known.info : undefined;
  if (last?.mode === "cluster" && !last.is_guess && !last.needs_login) {
    if (!(await call("ping", {}, limit())).needs_login) return last;
  }
  const ask = async () => {
    const changes = authChanges;
    known = { info: await call("info", { user: loginName() }, limit()), changes };
    return known.info;
  };
  const info = await ask();
  if (!info.auth_enabled) logOut();
  return info.needs_login && (await renewLogin()) ? ask() : info;
}

function Entrance(props: { children: ComponentChildren }) {
  return (
    <main class="entrance panel stack">
      <h1>etcdd console</h1>
      {props.children}
    </main>
  );
}

function Frame({ heartbeat }: { heartbeat: Load<Info> }) {
  const info = useInfo();
  const views = useMemo(() => offeredViews(info), [info]);
  const name = useRoute().view;
  const view = views.find((view) => view.name === name);
  useEffect(() => {
    if (name === "") replace(firstView(info));
    document.title = `${view?.title ?? "Console"} · ${info.source}`;
  }, [name, view, info]);
  const leave = () => {
    logOut();
    // Loading the page again removes all data of this user from its memory.
    location.reload();
  };
  return (
    <div class="frame">
      <header class="bar">
        <strong>etcdd</strong>
        <nav aria-label="Views">
          {views.map((link) => (
            <a key={link.name} href={href(link.name)} aria-current={link === view && "page"}>
              {link.title}
            </a>
          ))}
        </nav>
        <div class="row">
          {info.mode === "snapshot" && <Badge tone="accent">read-only file</Badge>}
          <span class="source muted clip" title={info.source}>
            {info.source}
          </span>
          {info.user !== null && <Badge title="Your user">{info.user}</Badge>}
          <ThemeSwitch />
          <Shortcuts views={views} />
          {loginName() !== undefined && (
            <Button kind="quiet" small onClick={leave}>
              Log out
            </Button>
          )}
        </div>
      </header>
      <Banner heartbeat={heartbeat} />
      <main tabIndex={-1}>
        {view && <Content key={name} view={view} />}
        {!view && name !== "" && (
          <Empty>This view does not exist, or is not available to you.</Empty>
        )}
      </main>
    </div>
  );
}

function Banner({ heartbeat: { error, loadedAt } }: { heartbeat: Load<Info> }) {
  const { survey } = useCluster();
  if (error) {
    return (
      <Notice tone="danger">
        <strong>{error.message}.</strong> The data on this page is stale since{" "}
        {formatTime(loadedAt ?? 0)}. Retrying…
      </Notice>
    );
  }
  if (survey.data?.leader !== null || survey.stale) return null;
  return (
    <Notice tone="danger">
      <strong>The cluster has no leader.</strong> Changes fail, and data may be stale.
    </Notice>
  );
}

/** If a view fails, the navigation still works. */
function Content({ view }: { view: View }) {
  const [error, retry] = useErrorBoundary();
  return (
    <>
      <h1 class="for-readers">{view.title}</h1>
      {error ? <Failure error={toApiError(error)} retry={retry} /> : <view.component />}
    </>
  );
}
