// The state of the cluster belongs to the frame, so that the plots continue behind other views.

import { type ComponentChildren, createContext } from "preact";
import { useContext, useEffect, useRef, useState } from "preact/hooks";
import { call, renewLogin, within } from "../api/client";
import type { Report, Survey } from "../api/types";
import { type Load, useLoad } from "../hooks";
import { useRoute } from "../router";
import { useInfo } from "../session";
import { fingerprint } from "./health";
import { extend, type History, type Sample } from "./samples";

/** The pause between surveys. It is about as long as an election. */
const SURVEY_MS = 2000;

/** A survey waits some seconds for a member that hangs. After this time, the picture is stale. */
const SURVEY_TIMEOUT_MS = 15_000;

export interface Examination {
  report: Report;
  /** The `fingerprint` of the cluster when the report arrived. */
  cluster: string | undefined;
}

interface Cluster {
  survey: Load<Survey | undefined>;
  samples: Sample[];
  examination: Load<Examination | undefined>;
}

const ClusterContext = createContext<Cluster | undefined>(undefined);

export function useCluster(): Cluster {
  const cluster = useContext(ClusterContext);
  if (!cluster) throw new Error("a view is rendered outside of the frame");
  return cluster;
}

export function ClusterState(props: { children: ComponentChildren }) {
  const live = useInfo().mode !== "snapshot";
  const survey = useLoad<Survey | undefined>(
    async (signal) => (live ? loadSurvey(latest.current, signal) : undefined),
    [live],
    live ? SURVEY_MS : undefined,
  );
  const { data, loadedAt } = survey;
  const latest: { current: Survey | undefined } = useRef(data);
  latest.current = data;

  const [history, setHistory] = useState<History>({ samples: [] });
  useEffect(() => {
    if (data && loadedAt) setHistory((history) => extend(history, data, loadedAt / 1000));
  }, [data, loadedAt]);

  // An examination hashes all keys. It runs when its view is first opened, and then on request.
  const wanted = useRef(false);
  const { view } = useRoute();
  wanted.current ||= live && view === "cluster";
  const examination = useLoad(
    async (signal) => {
      if (!wanted.current) return undefined;
      const report = await call("doctor", {}, signal).catch((error: Error) => {
        // This error has no code, so `useLoad` does not repeat the call.
        throw new Error(error.message);
      });
      return { report, cluster: latest.current && fingerprint(latest.current) };
    },
    [wanted.current],
  );

  return (
    <ClusterContext.Provider value={{ survey, samples: history.samples, examination }}>
      {props.children}
    </ClusterContext.Provider>
  );
}

/**
 * A member forgets simple tokens when it restarts, while the page's member still accepts them. The
 * page then logs in again. It does so once, because another token may not help either.
 */
async function loadSurvey(previous: Survey | undefined, signal: AbortSignal): Promise<Survey> {
  const ask = () => call("survey", {}, within(SURVEY_TIMEOUT_MS, signal));
  const rejecting = (survey?: Survey) =>
    (survey?.members ?? []).flatMap(({ id, error }) =>
      error?.includes("invalid auth token") ? [id] : [],
    );
  const survey = await ask();
  const isNew = rejecting(survey).some((id) => !rejecting(previous).includes(id));
  return isNew && (await renewLogin()) ? ask() : survey;
}
