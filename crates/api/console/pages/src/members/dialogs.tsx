// The changes of members, each with its confirmation.

import { useState } from "preact/hooks";
import { call, etcd } from "../api/client";
import type { Member, Survey } from "../api/types";
import { quote } from "../bytes";
import { memberName, quorumOf } from "../cluster/health";
import {
  Button,
  Checkbox,
  Confirm,
  Copyable,
  Dialog,
  Notice,
  operands,
  plural,
  TextField,
} from "../ui";

export interface MemberDialogProps {
  member: Member;
  survey: Survey;
  onClose: () => void;
}

interface AddResponse {
  member: { ID: string };
  members: { ID: string; name?: string; peerURLs?: string[] }[];
}

export function AddMember({ survey, onClose }: Omit<MemberDialogProps, "member">) {
  const [name, setName] = useState("");
  const [urls, setUrls] = useState("");
  const [isLearner, setLearner] = useState(true);
  const [settings, setSettings] = useState<string>();
  const peerURLs = urls.split(/[\s,]+/).filter((url) => url !== "");
  if (settings !== undefined) {
    return (
      <Dialog title={`Added ${name}`} onClose={onClose}>
        <div class="stack">
          <p>Start the new member with an empty data directory and these settings.</p>
          <Copyable text={settings} />
          <footer>
            <Button onClick={onClose}>Close</Button>
          </footer>
        </div>
      </Dialog>
    );
  }
  const add = async () => {
    const added = await etcd<AddResponse>("cluster/member/add", { peerURLs, isLearner });
    setSettings(environment(name, peerURLs, added));
    return false;
  };
  const { voters, up, unknown } = quorumOf(survey.members);
  const flags = [`--peer-urls=${peerURLs.join(",")}`, isLearner && "--learner"] as const;
  return (
    <Confirm
      title="Add a member"
      verb="Add"
      disabled={name === "" || peerURLs.length === 0}
      args={["member", "add", ...flags, ...operands(name)]}
      action={add}
      onClose={onClose}
    >
      <TextField label="Name" value={name} onChange={setName} />
      <TextField
        label="Peer URLs"
        placeholder="https://10.0.0.4:2380"
        value={urls}
        onChange={setUrls}
      />
      <Checkbox
        label="As a learner, which does not count for the quorum"
        checked={isLearner}
        onChange={setLearner}
      />
      {!isLearner && <QuorumAfter voters={voters + 1} up={up + unknown} />}
    </Confirm>
  );
}

export function PromoteMember({ member, survey, onClose }: MemberDialogProps) {
  const members = survey.members.map((other) =>
    other.id === member.id ? { ...other, is_learner: false } : other,
  );
  const { voters, up, unknown } = quorumOf(members);
  return (
    <Confirm
      title={`Promote ${memberName(member)}`}
      verb="Promote"
      args={["member", "promote", member.id]}
      action={() => etcd("cluster/member/promote", { ID: decimalId(member) })}
      onClose={onClose}
    >
      <p>The learner becomes a voter. The leader refuses this until the learner has caught up.</p>
      <QuorumAfter voters={voters} up={up + unknown} />
    </Confirm>
  );
}

export function RemoveMember({ member, survey, onClose }: MemberDialogProps) {
  const { voters, up, unknown } = quorumOf(survey.members.filter(({ id }) => id !== member.id));
  return (
    <Confirm
      title={`Remove ${memberName(member)}`}
      verb="Remove"
      danger
      args={["member", "remove", member.id]}
      action={() => etcd("cluster/member/remove", { ID: decimalId(member) })}
      onClose={onClose}
    >
      <p>
        {survey.has_journal
          ? "The leader removes silent members by itself. To retire a running member, stop its process."
          : "The member stops, and cannot join again with its present data."}
      </p>
      {member.id === survey.answered_by && (
        <Notice tone="warning">This console is connected to that member.</Notice>
      )}
      {!member.is_learner && !survey.has_journal && (
        <QuorumAfter voters={voters} up={up + unknown} />
      )}
    </Confirm>
  );
}

export function MoveLeader({ member, survey, onClose }: MemberDialogProps) {
  // The command needs the leader among its endpoints.
  const url = survey.members.find(({ id }) => id === survey.leader)?.client_urls[0];
  return (
    <Confirm
      title={`Make ${memberName(member)} the leader`}
      verb="Move leader"
      args={[url !== undefined && `--endpoints=${url}`, "move-leader", member.id]}
      action={() => call("move-leader", { target: member.id })}
      onClose={onClose}
    >
      <p>Writes pause for a moment while the leader changes.</p>
    </Confirm>
  );
}

function QuorumAfter({ voters, up }: { voters: number; up: number }) {
  const needed = Math.floor(voters / 2) + 1;
  return (
    <Notice tone={up > needed ? "neutral" : up === needed ? "warning" : "danger"}>
      Afterwards, the cluster has {plural(voters, "voter")}, with {up} running. The quorum is{" "}
      {needed}.
      {up < needed && (
        <strong> Without a quorum, the cluster accepts no change, and cannot undo this one.</strong>
      )}
      {up === needed && " No voter may fail."}
    </Notice>
  );
}

function decimalId(member: Member): string {
  return BigInt(`0x${member.id}`).toString();
}

/** The variables that `etcdctl member add` prints. */
function environment(name: string, peerURLs: string[], added: AddResponse): string {
  const cluster = added.members.flatMap((member) => {
    const known = member.ID === added.member.ID ? name : (member.name ?? "");
    return (member.peerURLs ?? []).map((url) => `${known}=${url}`);
  });
  return [
    `ETCD_NAME=${quote(name)}`,
    `ETCD_INITIAL_CLUSTER=${quote(cluster.join(","))}`,
    `ETCD_INITIAL_ADVERTISE_PEER_URLS=${quote(peerURLs.join(","))}`,
    "ETCD_INITIAL_CLUSTER_STATE=existing",
  ].join("\n");
}
