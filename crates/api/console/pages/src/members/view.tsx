import type { ComponentType } from "preact";
import { useState } from "preact/hooks";
import type { Member, Survey } from "../api/types";
import { memberName, memberState } from "../cluster/health";
import { Availability } from "../cluster/picture";
import { useCluster } from "../cluster/state";
import { Badge, Button, type Column, formatBytes, formatCount, Loaded, Panel, Table } from "../ui";
import {
  AddMember,
  type MemberDialogProps,
  MoveLeader,
  PromoteMember,
  RemoveMember,
} from "./dialogs";
import { Alarms, Upkeep } from "./upkeep";

interface Change {
  dialog: ComponentType<MemberDialogProps>;
  member: Member;
}

export function MembersView() {
  const { survey } = useCluster();
  return (
    <div class="stack">
      <Loaded load={survey}>
        {(data) =>
          data && (
            <>
              <Members survey={data} reload={survey.reload} />
              <div class="columns">
                <Alarms survey={data} />
                <Upkeep survey={data} />
              </div>
            </>
          )
        }
      </Loaded>
    </div>
  );
}

function Members({ survey, reload }: { survey: Survey; reload: () => void }) {
  const [change, setChange] = useState<Change | "add">();
  const close = () => {
    setChange(undefined);
    reload();
  };
  const buttons = (member: Member) => {
    const button = (text: string, dialog: Change["dialog"]) => (
      <Button
        small
        aria-label={`${text}: ${memberName(member)}`}
        onClick={() => setChange({ dialog, member })}
      >
        {text}
      </Button>
    );
    const mayBeUp = member.status !== null || member.is_unknown;
    const mayLead = mayBeUp && !member.is_learner && member.id !== survey.leader;
    return (
      <div class="row">
        {member.is_learner && button("Promote", PromoteMember)}
        {mayLead && button("Make leader", MoveLeader)}
        {button("Remove", RemoveMember)}
      </div>
    );
  };
  const actions = (
    <>
      <Availability survey={survey} />
      {!survey.has_journal && (
        <Button small onClick={() => setChange("add")}>
          Add member
        </Button>
      )}
    </>
  );
  return (
    <Panel title="Members" actions={actions}>
      <Table
        label="Members"
        stacks
        rows={survey.members.toSorted((left, right) =>
          memberName(left).localeCompare(memberName(right)),
        )}
        rowKey={(member) => member.id}
        columns={[...columns(survey), { title: "Actions", right: true, cell: buttons }]}
      />
      {change === "add" ? (
        <AddMember survey={survey} onClose={close} />
      ) : (
        change && <change.dialog member={change.member} survey={survey} onClose={close} />
      )}
    </Panel>
  );
}

function columns(survey: Survey): Column<Member>[] {
  const state = (member: Member) => {
    const { text, tone } = memberState(member, survey);
    return (
      <Badge tone={tone} title={member.error ?? member.status?.errors.join("\n")}>
        {text}
      </Badge>
    );
  };
  const lines = (urls: string[]) =>
    urls.map((url) => (
      <div key={url} class="mono clip">
        {url}
      </div>
    ));
  const name = (member: Member) => (
    <>
      <strong>{member.name}</strong>
      <div class="mono muted">{member.id}</div>
    </>
  );
  const size = ({ status }: Member) =>
    status && (
      <>
        {formatBytes(status.db_bytes)}
        <div class="muted">
          {formatBytes(status.db_in_use_bytes)} in use
          {status.quota_bytes !== null && `, quota ${formatBytes(status.quota_bytes)}`}
        </div>
      </>
    );
  return [
    { title: "Member", cell: name },
    { title: "State", cell: state },
    { title: "Client URLs", cell: (member) => lines(member.client_urls) },
    { title: "Peer URLs", cell: (member) => lines(member.peer_urls) },
    { title: "Version", cell: ({ status }) => status?.version },
    { title: "etcdd", cell: ({ status }) => status?.release },
    { title: "Lag", right: true, cell: ({ status }) => status && formatCount(status.lag) },
    { title: "Size", right: true, cell: size },
  ];
}
