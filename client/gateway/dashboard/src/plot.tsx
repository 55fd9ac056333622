// A chart of the last minutes, drawn by uPlot.

import { useEffect, useRef, useState } from "react";
import uPlot from "uplot";
import { clock } from "./format";
import type { Point } from "./types";

export interface Series<P = Point> {
  label: string;
  /// Name of a colour in the style sheet.
  color: string;
  value: (point: P) => number | null | undefined;
  fill?: boolean;
  /// The series has gaps. Isolated values are drawn as points, because no line leads to them.
  sparse?: boolean;
}

const HEIGHT = 168;
/// Longest and shortest time range shown.
const WINDOW_S = 300;
const SHORTEST_S = 60;

function color(name: string): string {
  return getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();
}

/// Indexes of values without a neighbour.
function isolated(plot: uPlot, index: number): number[] {
  const values = plot.data[index] ?? [];
  const none = (value: number | null | undefined) => value === null || value === undefined;
  return Array.from(values, (_, i) => i).filter((i) => !none(values[i]) && none(values[i - 1]) && none(values[i + 1]));
}

function options<P>(series: Series<P>[], format: (value: number | null) => string, width: number, height: number, look: (index: number | null) => void): uPlot.Options {
  const axis = { stroke: color("muted"), grid: { stroke: color("grid"), width: 1 }, ticks: { show: false }, font: "11px Inter Variable, sans-serif" };
  return {
    width,
    height,
    padding: [10, 26, 0, 0],
    cursor: { y: false, points: { size: 6 } },
    legend: { show: false },
    hooks: { setCursor: [(plot) => look(plot.cursor.idx ?? null)] },
    scales: {
      x: { time: true, range: (_, min, max) => [Math.min(max - SHORTEST_S, Math.max(min, max - WINDOW_S)), max] },
      y: { range: (_, __, max) => [0, Math.max(max * 1.1, 1)] },
    },
    axes: [
      { ...axis, size: 26, space: 70, values: (_, ticks) => ticks.map((t) => clock(t * 1000).slice(0, t % 60 === 0 ? 5 : 8)) },
      { ...axis, size: 66, space: height / 5, values: (_, ticks) => ticks.map((tick) => format(tick)) },
    ],
    series: [
      {},
      ...series.map((one) => ({
        label: one.label,
        stroke: color(one.color),
        width: 1.75,
        points: one.sparse === true ? { show: true, size: 4, width: 0, fill: color(one.color), filter: isolated } : { show: false },
        spanGaps: false,
        ...(one.fill === true ? { fill: `${color(one.color)}22` } : {}),
      })),
    ],
  };
}

export function Plot<P extends { t: number }>(props: { points: P[]; series: Series<P>[]; format: (value: number | null) => string; label: string; theme: string; height?: number }) {
  const { points, series, format, theme, height = HEIGHT } = props;
  const box = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | null>(null);
  const [width, setWidth] = useState(0);
  const [at, setAt] = useState<number | null>(null);
  useEffect(() => {
    const element = box.current;
    if (element === null) return;
    const observer = new ResizeObserver(() => setWidth(element.clientWidth));
    observer.observe(element);
    return () => observer.disconnect();
  }, []);
  const data = (): uPlot.AlignedData => [
    points.map((point) => point.t / 1000),
    ...series.map((one) => points.map((point) => one.value(point) ?? null)),
  ];
  useEffect(() => {
    const element = box.current;
    if (element === null || width === 0) return;
    plot.current = new uPlot(options(series, format, width, height, setAt), data(), element);
    return () => {
      plot.current?.destroy();
      plot.current = null;
    };
    // Colours are read when the chart is created. The effect below updates its data.
    // eslint-disable-next-line react-hooks/exhaustive-deps -- other changes need no new chart
  }, [width, theme]);
  useEffect(() => {
    plot.current?.setData(data());
    // eslint-disable-next-line react-hooks/exhaustive-deps -- `data` is a new function in every rendering
  }, [points]);
  const shown = (at === null ? undefined : points[at]) ?? points.at(-1);
  const value = (one: Series<P>) => format((shown && one.value(shown)) ?? null);
  const description = series.map((one) => `${one.label} ${value(one)}`).join(", ");
  return (
    <>
      <div className="plot" ref={box} role="img" aria-label={`${props.label}: ${description}`} style={{ minHeight: height }} />
      <div className="legend" aria-hidden="true">
        {series.map((one) => (
          <span key={one.label}>
            <i style={{ background: `var(--${one.color})` }} />
            {one.label} <b>{value(one)}</b>
          </span>
        ))}
        {at !== null && shown !== undefined && <span className="at">{clock(shown.t)}</span>}
      </div>
    </>
  );
}
