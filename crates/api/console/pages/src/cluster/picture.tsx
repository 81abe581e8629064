// The leader, with a line to each other member.

import type { Member, Survey } from "../api/types";
import { Badge, formatBytes, formatCount, formatSeconds } from "../ui";
import { availability, memberName, memberState, roundTrip } from "./health";

export function Picture({ survey }: { survey: Survey }) {
  const leader = survey.members.find((member) => member.id === survey.leader);
  const others = survey.members
    .filter((member) => member !== leader)
    .sort((left, right) => memberName(left).localeCompare(memberName(right)));
  return (
    <div class="picture">
      <div class="topology">
        {leader ? (
          <MemberCard member={leader} survey={survey} />
        ) : (
          <div class="member-card danger absent">No leader</div>
        )}
        {others.length > 0 && (
          <ul aria-label="Other members">
            {others.map((member) => (
              <li key={member.id}>
                <Link leader={leader} member={member} />
                <MemberCard member={member} survey={survey} />
              </li>
            ))}
          </ul>
        )}
      </div>
    </div>
  );
}

export function Availability({ survey }: { survey: Survey }) {
  const { count, text, tone } = availability(survey);
  return (
    <>
      <span class="muted">{count}</span>
      <Badge tone={tone}>{text}</Badge>
    </>
  );
}

function Link({ leader, member }: { leader: Member | undefined; member: Member }) {
  const broken = !leader || !(member.status || member.is_unknown);
  const seconds = broken ? undefined : roundTrip(leader, member);
  return (
    <span class={broken ? "member-link broken" : "member-link"} title="Round trip from the leader">
      {seconds !== undefined && <span>{formatSeconds(seconds)}</span>}
    </span>
  );
}

function MemberCard({ member, survey }: { member: Member; survey: Survey }) {
  const { text, tone } = memberState(member, survey);
  const { status } = member;
  const problems = status?.errors ?? (member.error === null ? [] : [member.error]);
  const leads = member.id === survey.leader;
  return (
    <article
      class={`member-card ${tone}${status ? "" : " absent"}`}
      aria-label={memberName(member)}
    >
      <div class="row">
        <strong class="grow clip" title={`${member.id} ${member.client_urls.join(" ")}`}>
          {memberName(member)}
        </strong>
        <Badge tone={tone}>{text}</Badge>
      </div>
      {status && (
        <dl>
          {leads ? (
            <Fact name="term" value={formatCount(status.raft_term)} />
          ) : (
            <Fact name="lag" value={formatCount(status.lag)} />
          )}
          <Fact name="size" value={formatBytes(status.db_bytes)} />
          {leads && <Fact name="revision" value={formatCount(status.revision)} />}
          <Fact name="version" value={status.version} />
          {status.release && <Fact name="etcdd" value={status.release} />}
        </dl>
      )}
      {problems.map((problem) => (
        <small key={problem} class="problem" title={problem}>
          {problem}
        </small>
      ))}
    </article>
  );
}

function Fact(props: { name: string; value: string }) {
  return (
    <div>
      <dt>{props.name}</dt>
      <dd>{props.value}</dd>
    </div>
  );
}
