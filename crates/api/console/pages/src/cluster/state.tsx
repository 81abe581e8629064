// The state of the cluster belongs to the frame, so that the plots continue behind other views.

import { type ComponentChildren, createContext } from "preact";
import { useContext, useEffect, useRef, useState } from "preact/hooks";
import { call, within } from "../api/client";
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
  const survey = useLoad(
    async (signal) => (live ? call("survey", {}, within(SURVEY_TIMEOUT_MS, signal)) : undefined),
    [live],
    live ? SURVEY_MS : undefined,
  );
  const { data, loadedAt } = survey;
  const latest = useRef(data);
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
