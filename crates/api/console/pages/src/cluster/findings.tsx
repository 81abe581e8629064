import type { Finding } from "../api/types";
import {
  Badge,
  Button,
  Command,
  Copyable,
  Empty,
  formatTime,
  Loaded,
  Notice,
  Panel,
  plural,
  type Tone,
  useFlags,
  withFlags,
  withFlagsInText,
} from "../ui";
import { fingerprint } from "./health";
import { type Examination, useCluster } from "./state";

const TONES: Record<Finding["severity"], Tone> = {
  critical: "danger",
  warning: "warning",
  info: "neutral",
};

export function Findings() {
  const { examination } = useCluster();
  const { loading, loadedAt, reload } = examination;
  const actions = (
    <>
      {loadedAt !== undefined && <span class="muted">at {formatTime(loadedAt)}</span>}
      <Button small aria-busy={loading} onClick={() => loading || reload()}>
        {loading ? "Examining…" : "Examine again"}
      </Button>
    </>
  );
  return (
    <Panel title="Findings" actions={actions}>
      <div class="findings">
        <Loaded load={examination}>{(data) => data && <Report {...data} />}</Loaded>
      </div>
      <div class="padded">
        <Command args={["doctor"]} />
      </div>
    </Panel>
  );
}

function Report({ report: { findings, facts, unchecked }, cluster }: Examination) {
  const survey = useCluster().survey.data;
  const flags = useFlags();
  const outdated = survey && cluster !== undefined && cluster !== fingerprint(survey);
  return (
    <>
      {outdated && <Notice tone="warning">The members have changed since this examination.</Notice>}
      {findings.length === 0 && <Empty>No findings.</Empty>}
      {findings.map((finding) => (
        <details key={finding.id + finding.summary} open={finding.severity === "critical"}>
          <summary>
            <Badge tone={TONES[finding.severity]}>{finding.severity}</Badge> {finding.summary}
          </summary>
          <Lines lines={finding.evidence} />
          <p>{withFlagsInText(flags, finding.advice)}</p>
          {finding.remedy !== "" && <Copyable text={withFlags(flags, finding.remedy)} />}
        </details>
      ))}
      {facts.length > 0 && (
        <details open={findings.length === 0}>
          <summary class="muted">Facts</summary>
          <Lines lines={facts} />
        </details>
      )}
      {unchecked.length > 0 && (
        <details>
          <summary class="muted">{plural(unchecked.length, "check")} not possible</summary>
          <Lines lines={unchecked} />
        </details>
      )}
    </>
  );
}

function Lines({ lines }: { lines: string[] }) {
  return (
    <ul class="muted">
      {lines.map((line) => (
        <li key={line}>{line}</li>
      ))}
    </ul>
  );
}
