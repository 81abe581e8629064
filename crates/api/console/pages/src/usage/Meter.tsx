import type { Tone } from "../ui";

/** A bar for a share from 0 to 1. The text beside it must give the numbers. */
export function Meter({ share, tone = "accent" }: { share: number; tone?: Tone }) {
  return (
    <span class={`usage-meter ${tone}`} aria-hidden="true">
      <span style={{ width: `${100 * Math.min(share || 0, 1)}%` }} />
    </span>
  );
}
