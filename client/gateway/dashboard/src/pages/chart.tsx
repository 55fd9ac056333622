// A chart of intervals, in which a range can be selected with mouse, finger or keyboard.

import { useId, useLayoutEffect, useMemo, useRef, useState, type KeyboardEvent, type PointerEvent } from "react";
import { intervalName, ticks, type Interval } from "./chart_time";
import { NONE } from "../format";

type Values = (number | null)[];

export interface Line {
  name: string;
  values: Values;
  /// The values of the period before.
  previous?: Values | undefined;
}

export interface ChartProps {
  label: string;
  interval: Interval;
  /// The start of each interval, and of its counterpart in the period before.
  starts: string[];
  previousStarts?: string[] | undefined;
  lines: Line[];
  /// The figure adds up, so the axis includes 0, and a single line is drawn as bars.
  additive: boolean;
  /// The figure has no fractions.
  whole: boolean;
  /// Called with the indexes of the first and the last selected interval.
  select: (first: number, last: number) => void;
}

const MARGIN = { top: 12, right: 14, bottom: 26, left: 56 };
/// Width below which the chart is laid out for a phone.
const NARROW = 600;
/// Pixels between labels of the time axis.
const LABEL_WIDTH = 58;
/// A pointer that moves by fewer pixels only points.
const DRAG_PIXELS = 6;

const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 4 });
const cents = new Intl.NumberFormat("en", { maximumFractionDigits: 2 });
const small = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

export function figureText(value: number | null | undefined): string {
  return value === null || value === undefined ? NONE : (Math.abs(value) < 1 ? small : cents).format(value);
}

function axisText(value: number): string {
  return value !== 0 && (Math.abs(value) >= 1e15 || Math.abs(value) < 1e-4) ? value.toExponential(1) : short.format(value);
}

/// Round values that enclose all others.
function levels(values: Values, { additive, whole }: ChartProps): number[] {
  const numbers = values.filter((value) => value !== null);
  let low = numbers.reduce((a, b) => Math.min(a, b), additive ? 0 : (numbers[0] ?? 0));
  let high = numbers.reduce((a, b) => Math.max(a, b), additive ? 0 : low);
  // Values that differ only in digits that no label shows are drawn as equal.
  if (high - low <= Math.abs(high) * 0.004) [low, high] = [Math.min(0, low), low === 0 ? 1 : Math.max(0, high)];
  const power = 10 ** Math.floor(Math.log10((high - low) / 5));
  const step = Math.max(whole ? 1 : 0, power * ([1, 2, 5].find((factor) => (high - low) / (factor * power) <= 5) ?? 10));
  const first = Math.floor(low / step);
  // Adding 0 turns -0 into 0.
  return Array.from({ length: Math.ceil(high / step) - first + 1 }, (_, index) => (first + index) * step + 0);
}

function useWidth() {
  const box = useRef<HTMLDivElement>(null);
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    const element = box.current;
    if (element === null) return;
    const observer = new ResizeObserver(() => setWidth(element.clientWidth));
    observer.observe(element);
    return () => observer.disconnect();
  }, []);
  return [box, width] as const;
}

/// The positions of intervals and values, and everything that does not follow the pointer.
function draw(props: ChartProps, width: number, height: number) {
  const { starts, lines } = props;
  const [right, bottom] = [width - MARGIN.right, height - MARGIN.bottom];
  const band = Math.max(1, right - MARGIN.left) / starts.length;
  const grid = levels(lines.flatMap((line) => [...line.values, ...(line.previous ?? [])]), props);
  const [low, high] = [grid[0] ?? 0, grid.at(-1) ?? 1];
  const x = (at: number) => MARGIN.left + (at + 0.5) * band;
  const y = (value: number) => bottom - ((value - low) / (high - low)) * (bottom - MARGIN.top);
  const isBars = props.additive && lines.length === 1;
  // A gap ends the line. A value between two gaps is a line without length, which its round ends make a dot.
  const line = (values: Values) =>
    values.map((value, at) => (value === null ? "" : `${(values[at - 1] ?? null) === null ? "M" : "L"}${x(at).toFixed(1)},${y(value).toFixed(1)}h0`)).join("");
  const alone = (values: Values) => values.map((value, at) => ((values[at - 1] ?? values[at + 1] ?? null) === null ? value : null));
  const bar = Math.min(56, band > 3 ? band * 0.78 : band);
  // The smallest value is still a pixel high.
  const barHeight = (value: number) => -Math.sign(value) * Math.max(1, Math.abs(y(value) - y(0)));
  const bars = (values: Values) => values.map((value, at) => (value ? `M${x(at) - bar / 2},${y(0)}v${barHeight(value)}h${bar}V${y(0)}z` : "")).join("");
  const picture = (
    <>
      {grid.map((level) => (
        <g key={level}>
          <line className={level === 0 ? "chart-zero" : "chart-grid"} x1={MARGIN.left} x2={right} y1={y(level)} y2={y(level)} />
          <text x={MARGIN.left - 8} y={y(level) + 4} textAnchor="end">{axisText(level)}</text>
        </g>
      ))}
      {ticks(starts, props.interval, LABEL_WIDTH / band).map(([at, label]) => (
        <g key={at}>
          <line className="chart-zero" x1={x(at)} x2={x(at)} y1={bottom} y2={bottom + 4} />
          <text x={Math.min(x(at), width - 28)} y={height - 8} textAnchor="middle">{label}</text>
        </g>
      ))}
      {lines.map((one, index) => (
        <g key={index} className={`series-${index}`}>
          {isBars && <path className={`chart-bars ${one.previous ? "compared" : ""}`} d={bars(one.values)} />}
          {one.previous && <path className={`chart-line previous ${isBars ? "neutral" : ""}`} d={line(one.previous)} />}
          {one.previous && <path className={`chart-dots previous ${isBars ? "neutral" : ""}`} d={line(alone(one.previous))} />}
          {!isBars && <path className="chart-line" d={line(one.values)} />}
          {!isBars && <path className="chart-dots" d={line(alone(one.values))} />}
        </g>
      ))}
    </>
  );
  return { x, y, band, isBars, picture };
}

export function Chart(props: ChartProps) {
  const { starts, lines, interval } = props;
  const [box, width] = useWidth();
  const height = width < NARROW ? 240 : 320;
  const { x, y, band, isBars, picture } = useMemo(() => draw(props, width, height), [props, width, height]);
  // The interval that is pointed at, and the one where the selection began.
  const [cursor, setCursor] = useState<{ at: number; anchor?: number | undefined } | null>(null);
  const pressed = useRef<{ at: number; clientX: number; isDrag?: boolean } | null>(null);
  const help = useId();
  const within = (at: number) => Math.min(starts.length - 1, Math.max(0, at));
  const under = (event: PointerEvent) => within(Math.floor((event.clientX - event.currentTarget.getBoundingClientRect().left - MARGIN.left) / band));
  const at = within(cursor?.at ?? 0);
  const anchor = within(cursor?.anchor ?? at);
  const [first, last] = [Math.min(at, anchor), Math.max(at, anchor)];
  const clear = () => {
    pressed.current = null;
    setCursor(null);
  };
  const apply = (one: number, other: number) => (clear(), props.select(Math.min(one, other), Math.max(one, other)));

  const press = (event: PointerEvent) => {
    if (event.button !== 0) return;
    event.currentTarget.setPointerCapture(event.pointerId);
    pressed.current = { at: under(event), clientX: event.clientX };
    setCursor({ at: under(event) });
  };
  const move = (event: PointerEvent) => {
    const start = pressed.current;
    if (start !== null) start.isDrag ||= Math.abs(event.clientX - start.clientX) >= DRAG_PIXELS;
    setCursor({ at: under(event), anchor: start?.isDrag === true ? start.at : undefined });
  };
  // By the event, because the last move may not have been rendered yet.
  const release = (event: PointerEvent) => {
    if (pressed.current?.isDrag === true) apply(within(pressed.current.at), under(event));
    pressed.current = null;
  };
  const key = (event: KeyboardEvent) => {
    const step = cursor === null ? 0 : 1;
    const to = { ArrowLeft: at - step, ArrowRight: at + step, PageUp: at - 10, PageDown: at + 10, Home: 0, End: starts.length - 1 }[event.key];
    if (to !== undefined) setCursor({ at: within(to), anchor: event.shiftKey ? anchor : undefined });
    else if (event.key === "Enter" && cursor !== null) apply(first, last);
    else if (event.key === "Escape") clear();
    else return;
    event.preventDefault();
  };

  const name = (index: number, of = starts) => intervalName(of[index] ?? "", interval);
  const isSelecting = first !== last;
  const title = isSelecting ? `${name(first)} – ${name(last)}` : name(at);
  const spoken = isSelecting ? `Selected: ${title}` : `${title}: ${lines.map((line) => `${line.name} ${figureText(line.values[at])}`).join(", ")}`;
  // Beside the cursor, towards the middle. On a phone, at the far edge.
  const [near, far, distance] = x(at) < width / 2 ? ["left", "right", x(at)] : ["right", "left", width - x(at)];
  const tipPlace = width < NARROW ? { [far]: 4 } : { [near]: distance + Math.min(band / 2, 40) + 8 };
  return (
    <>
      <div
        ref={box}
        className="chart"
        style={{ height }}
        role="application"
        aria-roledescription="chart"
        aria-label={props.label}
        aria-describedby={help}
        tabIndex={0}
        onPointerDown={press}
        onPointerMove={move}
        onPointerUp={release}
        onPointerCancel={clear}
        // After a tap the values stay, because a finger cannot hover.
        onPointerLeave={(event) => event.pointerType === "mouse" && clear()}
        onKeyDown={key}
        onBlur={clear}
      >
        <svg width={width} height={height} aria-hidden="true">
          {cursor !== null && (
            <rect
              className={cursor.anchor === undefined ? "chart-cursor" : "chart-selection"}
              x={x(first) - band / 2}
              width={Math.max(1.5, (last - first + 1) * band)}
              y={MARGIN.top}
              height={height - MARGIN.top - MARGIN.bottom}
            />
          )}
          {width > 0 && picture}
          {cursor !== null && !isBars && !isSelecting &&
            lines.map(({ values }, index) => typeof values[at] === "number" && <circle key={index} className={`series-${index}`} cx={x(at)} cy={y(values[at])} r={4} />)}
        </svg>
        {cursor !== null && (
          <div className="chart-tip" aria-hidden="true" style={tipPlace}>
            <strong>{title}</strong>
            {!isSelecting && props.previousStarts && <div className="muted">compared with {name(at, props.previousStarts)}</div>}
            {!isSelecting &&
              lines.map((line, index) => (
                <div key={index} className={`chart-tip-row series-${index}`}>
                  <i className="chart-key" />
                  <span>{line.name}</span>
                  <b>{figureText(line.values[at])}</b>
                  {line.previous && <em>{figureText(line.previous[at])}</em>}
                </div>
              ))}
          </div>
        )}
        <span className="sr" aria-live="polite">{cursor === null ? "" : spoken}</span>
      </div>
      <p id={help} className="chart-help muted">
        Drag across the chart to zoom in.<span className="extra"> With the keyboard: arrows move, Shift and arrows select, Enter zooms in.</span>
      </p>
    </>
  );
}
