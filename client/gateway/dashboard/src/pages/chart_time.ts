// Times of charts. The gateway writes them as the clocks of the chosen zone show them, so the page needs no rules of
// time zones: it calculates with such a "wall time" as if it were UTC.

export type Interval = "minute" | "hour" | "day" | "week" | "month";

/// Both ends are inclusive.
export interface Period {
  startDate: string;
  endDate: string;
}

const MINUTE = 60_000;
const HOUR = 60 * MINUTE;
const DAY = 24 * HOUR;
/// Length of `2024-01-15T10:30:00.000`, behind which the offset follows.
const WALL_LENGTH = 23;
/// The times that the gateway accepts.
const FIRST = Date.parse("0001-01-02T00:00:00Z");
const LAST = Date.parse("9999-12-30T00:00:00Z");

const wall = (time: string) => Date.parse(`${time.slice(0, WALL_LENGTH)}Z`);
const text = (ms: number) => new Date(Math.min(LAST, Math.max(FIRST, ms))).toISOString().slice(0, WALL_LENGTH);
const months = (ms: number) => new Date(ms).getUTCFullYear() * 12 + new Date(ms).getUTCMonth();
const monthStart = (count: number) => new Date(0).setUTCFullYear(0, count, 1);

function formatter(options: Intl.DateTimeFormatOptions): (ms: number) => string {
  const format = new Intl.DateTimeFormat("en-GB", { ...options, timeZone: "UTC" });
  return (ms) => (Number.isNaN(ms) ? "–" : format.format(ms));
}

const clock = formatter({ hour: "2-digit", minute: "2-digit" });
const dayAndMonth = formatter({ day: "numeric", month: "short" });
const fullDay = formatter({ weekday: "short", day: "numeric", month: "short", year: "numeric" });
const monthAndYear = formatter({ month: "short", year: "numeric" });
const year = formatter({ year: "numeric" });

/// The name of the interval that begins at `start`.
export function intervalName(start: string, interval: Interval): string {
  const ms = wall(start);
  if (interval === "month") return monthAndYear(ms);
  if (interval === "week") return `Week from ${fullDay(ms)}`;
  return interval === "day" ? fullDay(ms) : `${fullDay(ms)}, ${clock(ms)}`;
}

export function periodName({ startDate, endDate }: Period): string {
  const [start, end] = [wall(startDate), wall(endDate)];
  const isDays = start % DAY === 0 && (end + 1) % DAY === 0;
  const name = (ms: number) => `${dayAndMonth(ms)} ${year(ms)}${isDays ? "" : `, ${clock(ms)}`}`;
  return name(start) === name(end) ? name(start) : `${name(start)} – ${name(end)}`;
}

/// The last millisecond before a time, with the same offset.
export function justBefore(time: string): string {
  return `${text(wall(time) - 1)}${time.slice(WALL_LENGTH)}`;
}

/// Moves the start and the end of a period by multiples of its length. Whole months stay whole months.
export function moved(period: Period, startBy: number, endBy: number): Period {
  const [start, end] = [wall(period.startDate), wall(period.endDate) + 1];
  const isMonths = [start, end].every((ms) => monthStart(months(ms)) === ms);
  // A period within the hour that repeats when the clocks go back may end before it starts.
  const length = Math.max(MINUTE, end - start);
  const move = (ms: number, by: number) => (isMonths ? monthStart(months(ms) + by * (months(end) - months(start))) : ms + by * length);
  return { startDate: text(move(start, startBy)), endDate: text(move(end, endBy) - 1) };
}

export const RECENT = { hour: "Last hour", day: "Last 24 hours", week: "Last 7 days", month: "Last 30 days", year: "Last 12 months" };

/// A period that ends with the present minute, hour, day or month.
export function recent(name: keyof typeof RECENT, zone: string, now: number): Period {
  if (name === "hour" || name === "day") {
    const [unit, length] = name === "hour" ? [MINUTE, HOUR] : [HOUR, DAY];
    const end = (Math.floor(now / unit) + 1) * unit;
    return { startDate: `${text(end - length)}Z`, endDate: `${text(end - 1)}Z` };
  }
  let today = Math.floor(now / DAY) * DAY;
  try {
    // Swedish dates are those of ISO 8601.
    today = Date.parse(new Date(now).toLocaleDateString("sv", { timeZone: zone }));
  } catch {
    // The gateway says whether the zone exists.
  }
  const start = name === "year" ? monthStart(months(today) - 11) : today - (name === "week" ? 6 : 29) * DAY;
  return { startDate: text(start).slice(0, 10), endDate: text(today).slice(0, 10) };
}

/// Steps between labels of the time axis, from the shortest: a number that changes with each step, and the label.
const STEPS: { from: Interval[]; step: (ms: number) => number; label: (ms: number) => string }[] = [
  ...[1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720].map((minutes) => ({
    from: ["minute", "hour"] as Interval[],
    step: (ms: number) => Math.floor(ms / (minutes * MINUTE)),
    label: (ms: number) => (ms % DAY === 0 ? dayAndMonth(ms) : clock(ms)),
  })),
  // 1970 began three days after a Monday.
  ...[1, 2, 7, 14].map((days) => ({ from: ["minute", "hour", "day", "week"] as Interval[], step: (ms: number) => Math.floor((ms / DAY + 3) / days), label: dayAndMonth })),
  ...[1, 2, 3, 6, 12, 24, 60, 120, 600].map((count) => ({
    from: ["minute", "hour", "day", "week", "month"] as Interval[],
    step: (ms: number) => Math.floor(months(ms) / count),
    label: count < 12 ? monthAndYear : year,
  })),
];

/// Labels for round times, as indexes of `starts` that are at least `distance` apart.
export function ticks(starts: string[], interval: Interval, distance: number): [number, string][] {
  const times = starts.map(wall);
  for (const { step, label } of STEPS.filter(({ from }) => from.includes(interval))) {
    const steps = times.map(step);
    const found = steps.flatMap((one, at) => (at > 0 && one !== steps[at - 1] ? [at] : []));
    if (found.some((at, index) => index > 0 && at - (found[index - 1] ?? 0) < distance)) continue;
    const first = times[0] ?? 0;
    if (found.length === 0 || ((found[0] ?? 0) >= distance && (distance <= 1 || step(first - 1) !== steps[0]))) found.unshift(0);
    return found.map((at) => [at, label(times[at] ?? 0)]);
  }
  return [];
}
