import "uplot/dist/uPlot.min.css";
import { useEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { formatTime, Panel } from "../ui";
import { type Sample, WINDOW_SECONDS } from "./samples";

const HEIGHT = 170;
const FONT = "11px system-ui, sans-serif";

interface PlotProps {
  title: string;
  samples: Sample[];
  lines: { label: string; field: Exclude<keyof Sample, "time" | "elected"> }[];
  format: (value: number) => string;
  /** The distances between ticks that the axis may use, if not the decimal ones. */
  steps?: number[];
}

/** Lines over time. The legend has the values below the pointer, or the latest ones. */
export function Plot(props: PlotProps) {
  const { samples, lines, format } = props;
  const box = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  const latest = useRef(props);
  latest.current = props;
  const [pointed, setPointed] = useState<number>();

  useEffect(() => {
    const element = box.current;
    if (!element) return;
    const created = new uPlot(
      options(element, latest, setPointed),
      columns(latest.current),
      element,
    );
    plot.current = created;
    const resizes = new ResizeObserver(() => {
      created.setSize({ width: element.clientWidth, height: HEIGHT });
    });
    resizes.observe(element);
    const redraw = () => created.redraw();
    const system = matchMedia("(prefers-color-scheme: dark)");
    system.addEventListener("change", redraw);
    const themes = new MutationObserver(redraw);
    themes.observe(document.documentElement, { attributeFilter: ["data-theme"] });
    return () => {
      resizes.disconnect();
      system.removeEventListener("change", redraw);
      themes.disconnect();
      created.destroy();
    };
  }, []);
  useEffect(() => plot.current?.setData(columns(latest.current)), [samples]);

  const shown = samples.at(pointed ?? -1);
  const legend = lines.map(({ label, field }, index) => {
    const value = shown?.[field];
    return (
      <span key={field} class="plot-legend">
        <i style={{ background: `var(--series-${index + 1})` }} />
        <span class="muted">{label}</span> {value === undefined ? "–" : format(value)}
      </span>
    );
  });
  return (
    <Panel title={props.title} actions={legend}>
      <div ref={box} class="plot" role="img" aria-label={`Plot: ${props.title}`} />
    </Panel>
  );
}

function columns({ samples, lines }: PlotProps): uPlot.AlignedData {
  const values = lines.map(({ field }) => samples.map((sample) => sample[field] ?? null));
  return [samples.map((sample) => sample.time), ...values];
}

function options(
  element: HTMLElement,
  props: { current: PlotProps },
  onPoint: (index: number | undefined) => void,
): uPlot.Options {
  // A canvas does not know variables, so the element resolves them.
  const color = (token: string) => () => {
    element.style.color = `var(--${token})`;
    return getComputedStyle(element).color;
  };
  const { lines, format, steps } = props.current;
  const grid = { stroke: color("border"), width: 1 };
  const axis = { stroke: color("muted"), font: FONT, grid, ticks: { show: false } };
  const times = (_: uPlot, ticks: number[]) => ticks.map((tick) => formatTime(tick * 1000));
  return {
    width: element.clientWidth,
    height: HEIGHT,
    padding: [14, 26, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, sync: { key: "cluster" } },
    scales: {
      x: { range: () => period(props.current.samples) },
      y: { range: (_, _min, max) => [0, max > 0 ? max * 1.15 : 1] },
    },
    axes: [
      { ...axis, size: 26, space: 70, values: times },
      {
        ...axis,
        size: 64,
        space: 28,
        values: (_, ticks) => ticks.map(format),
        ...(steps && { incrs: steps }),
      },
    ],
    series: [
      {},
      ...lines.map((_, index) => ({
        stroke: color(`series-${index + 1}`),
        width: 1.5,
        points: { size: 3 },
      })),
    ],
    hooks: {
      setCursor: [(plot) => onPoint(plot.cursor.idx ?? undefined)],
      draw: [(plot) => markElections(plot, props.current.samples, color("danger")())],
    },
  };
}

/** The period begins with one minute, and grows with the samples. */
function period(samples: Sample[]): [number, number] {
  const end = samples.at(-1)?.time ?? Date.now() / 1000;
  const start = Math.min(samples[0]?.time ?? end, end - 60);
  return [Math.max(start, end - WINDOW_SECONDS), end];
}

function markElections(plot: uPlot, samples: Sample[], color: string): void {
  const { ctx, bbox } = plot;
  ctx.save();
  ctx.strokeStyle = color;
  ctx.lineWidth = uPlot.pxRatio;
  ctx.setLineDash([4 * uPlot.pxRatio, 3 * uPlot.pxRatio]);
  ctx.beginPath();
  for (const { time } of samples.filter((sample) => sample.elected !== undefined)) {
    const x = plot.valToPos(time, "x", true);
    ctx.moveTo(x, bbox.top);
    ctx.lineTo(x, bbox.top + bbox.height);
  }
  ctx.stroke();
  ctx.restore();
}
