import "./cluster.css";
import { formatBytes, formatSeconds, formatShort, formatTime, Loaded, Panel } from "../ui";
import { LastBackup } from "./backup";
import { Findings } from "./findings";
import { Availability, Picture } from "./picture";
import { Plot } from "./plot";
import { latencyOf } from "./samples";
import { useCluster } from "./state";

const POWERS_OF_TWO = Array.from({ length: 48 }, (_, power) => 2 ** power);
const WHOLE_NUMBERS = Array.from({ length: 9 }, (_, power) => 10 ** power).flatMap((ten) => [
  ten,
  2 * ten,
  5 * ten,
]);

export function ClusterView() {
  const { survey, samples } = useCluster();
  const { data, stale } = survey;
  const ofSyncs = data?.members.some((member) => member.counters) && latencyOf(data) === "syncs";
  const unmeasured = data?.members.filter((member) => member.status && !member.counters) ?? [];
  const elections = samples.filter((sample) => sample.elected !== undefined);
  const actions = (
    <>
      {data && !stale && <Availability survey={data} />}
      <LastBackup />
    </>
  );
  return (
    <div class="stack">
      <div class="columns cluster-top">
        <Panel title="Members" actions={actions}>
          <Loaded load={survey}>{(survey) => survey && <Picture survey={survey} />}</Loaded>
        </Panel>
        <Findings />
      </div>
      <div class="plots">
        <Plot
          title="Requests"
          samples={samples}
          lines={[{ label: "per second", field: "requests" }]}
          format={formatShort}
        />
        <Plot
          title={ofSyncs ? "Latency of the log's syncs" : "Latency"}
          samples={samples}
          lines={[
            { label: "median", field: "median" },
            { label: "99%", field: "slow" },
          ]}
          format={formatSeconds}
        />
        <Plot
          title="Size of the largest member"
          samples={samples}
          lines={[
            { label: "on disk", field: "size" },
            { label: "in use", field: "inUse" },
          ]}
          format={formatBytes}
          steps={POWERS_OF_TWO}
        />
        <Plot
          title="Watchers"
          samples={samples}
          lines={[{ label: "on all members", field: "watchers" }]}
          format={formatShort}
          steps={WHOLE_NUMBERS}
        />
      </div>
      {elections.length > 0 && (
        <p class="muted wrap">
          Dashed lines mark changes of leader:{" "}
          {elections
            .map(({ elected, time }) => `${elected} at ${formatTime(time * 1000)}`)
            .join(", ")}
          .
        </p>
      )}
      {unmeasured.length > 0 && (
        <p class="muted wrap">
          The plots omit members whose metrics cannot be read:{" "}
          {unmeasured.map((member) => member.name).join(", ")}.
        </p>
      )}
    </div>
  );
}
