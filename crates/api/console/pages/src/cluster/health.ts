// What a survey says about the members and their quorum.

import type { Member, Survey } from "../api/types";
import type { Tone } from "../ui";
import { plural } from "../ui/format";

/** A member that is further behind is marked. A busy follower is always some entries behind. */
const LAG_MAX = 1000;

export function memberName(member: Member): string {
  return member.name || member.id;
}

/** The member's role if it is healthy, and otherwise its problem. */
export function memberState(member: Member, survey: Survey): { text: string; tone: Tone } {
  const kind = member.is_replica ? "replica" : member.is_learner ? "learner" : "follower";
  const role = member.id === survey.leader ? "leader" : kind;
  const problem = (text: string, tone: Tone) => ({
    text: role === "follower" ? text : `${role}, ${text}`,
    tone,
  });
  if (member.name === "") return problem("unstarted", "warning");
  if (member.is_connected) return { text: `${role}, connected`, tone: "good" };
  if (member.is_unknown) return problem("not asked", "neutral");
  if (!member.status) return problem("down", "danger");
  if (member.status.errors.length > 0) return problem("unhealthy", "danger");
  if (member.status.lag > LAG_MAX) return problem("behind", "warning");
  return {
    text: role,
    tone: role === "leader" ? "accent" : role === "learner" ? "neutral" : "good",
  };
}

export interface Quorum {
  voters: number;
  /** The voters that have answered, or are connected to the console's member. */
  up: number;
  /** The voters that the console cannot ask. */
  unknown: number;
  needed: number;
}

export function quorumOf(members: Member[]): Quorum {
  const voters = members.filter((member) => !member.is_learner);
  return {
    voters: voters.length,
    up: voters.filter((member) => member.status || member.is_connected).length,
    unknown: voters.filter((member) => member.is_unknown && !member.is_connected).length,
    needed: Math.floor(voters.length / 2) + 1,
  };
}

export function quorumState({ up, unknown, needed }: Quorum): { text: string; tone: Tone } {
  if (up + unknown < needed) return { text: "quorum lost", tone: "danger" };
  if (unknown > 0) return { text: "quorum unknown", tone: "neutral" };
  if (up === needed) return { text: "no voter may fail", tone: "warning" };
  return { text: `${up - needed} may fail`, tone: "good" };
}

/** How many members are up, and whether the cluster can write. */
export function availability(survey: Survey): { count: string; text: string; tone: Tone } {
  const quorum = quorumOf(survey.members);
  const { voters, up, needed } = quorum;
  if (!survey.has_journal) {
    return {
      count: `${up} of ${plural(voters, "voter")} up, quorum ${needed}`,
      ...quorumState(quorum),
    };
  }
  const count = `${up} of ${plural(voters, "member")} up`;
  if (survey.leader === null) return { count, text: "journal, no leader", tone: "danger" };
  return { count, text: "journal", tone: "neutral" };
}

/** The round trip between two members in seconds, as either of them has measured it. */
export function roundTrip(from: Member, to: Member): number | undefined {
  const ms = from.counters?.round_trips_ms[to.id] ?? to.counters?.round_trips_ms[from.id];
  return ms === undefined ? undefined : ms / 1000;
}

/** A text that changes when a member is added, removed, promoted, fails or recovers. */
export function fingerprint(survey: Survey): string {
  return JSON.stringify(
    survey.members.map((member) => [member.id, member.is_learner, member.status?.errors]),
  );
}
