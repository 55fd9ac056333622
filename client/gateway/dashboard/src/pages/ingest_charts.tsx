// Figures of processed events over time. Every choice is in the URL.

import type * as Api from "../openapi";
import "./ingest_charts.css";
import { Fragment, useState } from "react";
import { query, useLoad } from "../api";
import { Chart, figureText } from "./chart";
import { intervalName, justBefore, moved, periodName, recent, RECENT, type Interval, type Period } from "./chart_time";
import { NameFilter, PatientInput } from "./ingest_filter";
import { setParameters, useParameters } from "../route";
import type { TabProps } from "./ingest_tab";
import { NONE, plural } from "../format";
import { Empty, Field, ProblemMessage, Tabs } from "../ui";

type Figures = Api.AggregationPoint;
type Group = Api.Aggregation & { points: Figures[] };

/// The response to a request with an interval.
type Report = Omit<Api.Aggregations, "aggregations"> & { interval: Interval; aggregations: Group[] };

interface Figure {
  title: string;
  of: (figures: Figures) => number | null | undefined;
  /// Parameters that make the gateway calculate it.
  needs?: Record<string, string>;
  additive?: true;
  whole?: true;
}

const percentile = (percent: number, title: string): Figure => ({ title, of: (figures) => figures.percentiles?.[`p${percent}`], needs: { percentiles: `${percent}` } });
const COUNT: Figure = { title: "Events", of: (figures) => figures.count, additive: true, whole: true };
const FIGURES = new Map<string, Figure>([
  ["", COUNT],
  ["sum", { title: "Sum", of: (figures) => figures.sum, additive: true }],
  ["mean", { title: "Mean", of: (figures) => figures.mean }],
  ["min", { title: "Minimum", of: (figures) => figures.min }],
  ["max", { title: "Maximum", of: (figures) => figures.max }],
  ["p50", percentile(50, "Median")],
  ["p95", percentile(95, "95th percentile")],
  ["p99", percentile(99, "99th percentile")],
  ["clients", { title: "Distinct clients", of: (figures) => figures.distinctClients, needs: { distinctClients: "true" }, additive: true, whole: true }],
]);

type Options = [string, string][];
const INTERVALS: Options = [["", "Automatic"], ["minute", "Minute"], ["hour", "Hour"], ["day", "Day"], ["week", "Week"], ["month", "Month"]];
const GROUPS: Options = [["", "Nothing"], ["clientId", "Client"], ["metric", "Metric"], ["both", "Client and metric"]];
/// The style sheet has a colour for each of ten groups.
const TOPS: Options = [["", "5 by events"], ["3-count", "3 by events"], ["10-count", "10 by events"], ["3-sum", "3 by sum"], ["5-sum", "5 by sum"], ["10-sum", "10 by sum"]];
const OWN_ZONE = Intl.DateTimeFormat().resolvedOptions().timeZone;
const ZONES: Options = [...new Set(["UTC", OWN_ZONE, ...Intl.supportedValuesOf("timeZone")])].map((zone) => [zone, zone.replaceAll("_", " ")]);
/// Spreadsheets expect the separators of the user's language.
const CSV = (1.5).toLocaleString().includes(",") ? "csv-semicolon" : "csv";
const REFRESH_MS = 10_000;

/// A number with more digits than a double holds arrives as raw JSON.
const exact = (value: number | null | undefined) => (value === null || value === undefined ? NONE : JSON.stringify(value));
const plain = (value: number | null | undefined) => (value === null || value === undefined ? null : Number(JSON.stringify(value)));

function groupName(group: Group, figure: Figure): string {
  return [group.clientId, group.metric].filter((name) => name !== undefined).join(" · ") || figure.title;
}

function change(now: number | null, before: number | null): string {
  if (now === null || before === null || before === 0) return NONE;
  return ((now - before) / Math.abs(before)).toLocaleString("en", { style: "percent", maximumFractionDigits: 1, signDisplay: "exceptZero" });
}

/// A value that is not among the options comes from an edited URL, and is shown as it is.
function Choice(props: { label: string; value: string; options: Options; set: (value: string) => void }) {
  const isKnown = props.options.some(([value]) => value === props.value);
  return (
    <Field label={props.label}>
      <select aria-label={props.label} value={props.value} onChange={(event) => props.set(event.target.value)}>
        {!isKnown && <option>{props.value}</option>}
        {props.options.map(([value, title]) => <option key={value} value={value}>{title}</option>)}
      </select>
    </Field>
  );
}

/// Breaks between the two dates only.
function PeriodName({ period }: { period: Period }) {
  return periodName(period).split(/ (?=–)/).map((part, index) => <Fragment key={index}>{index > 0 && " "}<span className="nowrap">{part}</span></Fragment>);
}

function Totals({ report, figure }: { report: Report; figure: Figure }) {
  const { period, previousPeriod } = report;
  return (
    <div className="scroll">
      <table className="chart-totals" aria-label="Totals">
        <thead>
          <tr>
            <th>{figure.title}{report.percentileError !== undefined && `, within ${report.percentileError * 100} %`}</th>
            <th className="num">{period && <PeriodName period={period} />}</th>
            {previousPeriod && <><th className="num"><i className="chart-key previous" /> <PeriodName period={previousPeriod} /></th><th className="num">Change</th></>}
          </tr>
        </thead>
        <tbody>
          {report.aggregations.map((group, index) => {
            const [now, before] = [plain(figure.of(group)), plain(group.previous && figure.of(group.previous))];
            return (
              <tr key={index}>
                <td className={`series-${index}`}><i className="chart-key" /> {groupName(group, { ...figure, title: "Overall" })}</td>
                <td className="num" title={exact(figure.of(group))}>{figureText(now)}</td>
                {previousPeriod && <><td className="num muted">{figureText(before)}</td><td className="num nowrap">{change(now, before)}</td></>}
              </tr>
            );
          })}
        </tbody>
      </table>
    </div>
  );
}

function Values({ report, figure }: { report: Report; figure: Figure }) {
  const groups = report.aggregations;
  const cells = (point: Figures | undefined) => [point, ...(report.previousPeriod ? [point?.previous] : [])].map((one) => exact(one && figure.of(one)));
  return (
    <div className="scroll tall chart-values" tabIndex={0} role="region" aria-label="Values">
      <table aria-label="Values">
        <thead>
          <tr>
            <th>{report.timeZone}</th>
            {groups.flatMap((group) => [groupName(group, figure), ...(report.previousPeriod ? ["before"] : [])]).map((title, index) => <th key={index} className="num">{title}</th>)}
          </tr>
        </thead>
        <tbody>
          {groups[0]?.points.map(({ start = "" }, at) => (
            <tr key={start}>
              <td className="nowrap" title={start}>{intervalName(start, report.interval)}</td>
              {groups.flatMap((group) => cells(group.points[at])).map((text, index) => <td key={index} className={`num ${report.previousPeriod && index % 2 === 1 ? "muted" : ""}`}>{text}</td>)}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

function Picture({ report, figure, show }: { report: Report; figure: Figure; show: (period: Period) => void }) {
  const points = report.aggregations[0]?.points ?? [];
  const starts = points.map((point) => point.start ?? "");
  const isCompared = report.previousPeriod !== undefined;
  const lines = report.aggregations.map((group) => ({
    name: groupName(group, figure),
    values: group.points.map((point) => plain(figure.of(point))),
    previous: isCompared ? group.points.map((point) => plain(point.previous && figure.of(point.previous))) : undefined,
  }));
  const select = (first: number, last: number) => {
    const next = starts[last + 1];
    show({ startDate: starts[first] ?? "", endDate: next === undefined ? (report.period?.endDate ?? "") : justBefore(next) });
  };
  return (
    <Chart
      label={`${figure.title} by ${report.interval}`}
      interval={report.interval}
      starts={starts}
      previousStarts={isCompared ? points.map((point) => point.previous?.start ?? "") : undefined}
      lines={lines}
      additive={figure.additive === true}
      whole={figure.whole === true}
      select={select}
    />
  );
}

export function Charts({ tenant, sent, zone: rulesZone }: TabProps) {
  const parameter = useParameters();
  const choice = (label: string, name: string, options: Options) => <Choice label={label} value={parameter(name)} options={options} set={(value) => setParameters({ [name]: value })} />;
  const figure = FIGURES.get(parameter("figure")) ?? COUNT;
  const zone = parameter("zone") || rulesZone;
  const last = parameter("last");
  const dates = Object.hasOwn(RECENT, last) ? recent(last as keyof typeof RECENT, zone, Date.now()) : { startDate: parameter("from"), endDate: parameter("to") };
  const groupBy = parameter("by");
  const [top, topBy] = groupBy === "" ? [] : (parameter("top") || "5-count").split("-");
  const question = {
    ...dates,
    ...figure.needs,
    tenant,
    groupBy,
    top: top && Math.min(10, Number(top)),
    topBy,
    metric: parameter("metric"),
    clientId: parameter("clientId"),
    interval: parameter("interval") || "auto",
    timeZone: parameter("zone"),
    compare: parameter("compare"),
  };
  const { data, problem } = useLoad<Report>(`/api/aggregations${query(question)}`, REFRESH_MS, sent);
  // The last chart stays while the next is loaded, and with it the focus.
  const [shown, setShown] = useState<{ report: Report; figure: Figure } | null>(null);
  if (data !== undefined && (shown?.report !== data || shown.figure !== figure)) setShown({ report: data, figure });
  const current = data === undefined && problem !== undefined ? null : shown;
  const period = current?.report.period;
  const hasEvents = current?.report.aggregations.some((group) => group.count > 0 || (group.previous?.count ?? 0) > 0) === true;
  const fitting = (problem?.document as { interval?: string } | undefined)?.interval;

  // With the zone, so that a link shows everybody the same.
  const show = ({ startDate, endDate }: Period) => setParameters({ from: startDate, to: endDate, last: "", zone });
  const step = (title: string, text: string, startBy: number, endBy: number) => (
    <button type="button" aria-label={title} title={title} disabled={period === undefined} onClick={() => period && show(moved(period, startBy, endBy))}>{text}</button>
  );
  const end = (label: string, name: keyof Period, rest: string) => (
    <Field label={label}>
      <PatientInput type="datetime-local" max="9999-12-30T00:00" value={(period ?? dates)[name].slice(0, 16)} commit={(text) => show({ ...(period ?? dates), [name]: text && `${text}${rest}` })} />
    </Field>
  );
  const isCustom = last === "" && (dates.startDate !== "" || dates.endDate !== "");
  const periods: Options = [["", "All events"], ...Object.entries(RECENT), ...(isCustom ? ([["custom", "Custom"]] as Options) : [])];
  const view = parameter("view") === "table" ? "table" : "chart";
  return (
    <div className="charts">
      <div className="controls">
        {choice("Statistic", "figure", [...FIGURES].map(([id, { title }]) => [id, title]))}
        <NameFilter name="metric" tenant={tenant} />
        <NameFilter name="clientId" tenant={tenant} />
        {choice("Split by", "by", GROUPS)}
        {groupBy !== "" && choice("Top", "top", TOPS)}
        <label className="check">
          <input type="checkbox" checked={parameter("compare") !== ""} onChange={(event) => setParameters({ compare: event.target.checked ? "previous" : "" })} /> Compare with the period before
        </label>
      </div>
      <div className="controls">
        <Choice label="Period" value={isCustom ? "custom" : last} options={periods} set={(value) => setParameters({ last: value, from: "", to: "" })} />
        {choice("Interval", "interval", INTERVALS)}
        {end("From", "startDate", ":00")}
        {end("To (inclusive)", "endDate", ":59.999")}
        <Choice label="Time zone" value={zone} options={ZONES} set={(value) => setParameters({ zone: value })} />
      </div>
      <div className="chart-bar">
        <h3>{current && `${current.figure.title} by ${current.report.interval}`}</h3>
        <span className="chart-steps">{step("Earlier", "←", -1, -1)}{step("Zoom out", "Zoom out", -1, 1)}{step("Later", "→", 1, 1)}</span>
        <Tabs label="Presentation" tabs={[["chart", "Chart"], ["table", "Table"]]} now={view} go={(id) => setParameters({ view: id === "table" ? id : "" }, true)} />
        {data !== undefined && hasEvents && <a className="chart-export" download href={`api/aggregations${query({ ...question, format: CSV })}`}>Export CSV</a>}
      </div>
      {problem !== undefined && <ProblemMessage problem={problem} retrying={problem.status === 0 || problem.status >= 500} />}
      {fitting !== undefined && <p className="note"><button type="button" onClick={() => setParameters({ interval: fitting })}>Show by {fitting}</button></p>}
      {current === null && problem === undefined && <p className="muted note" role="status">Loading</p>}
      {current !== null && (
        <div className="chart-result" aria-busy={data === undefined}>
          {!hasEvents && <Empty title="No processed events">No events were submitted in this period, or none match the filters.</Empty>}
          {hasEvents && (view === "table" ? <Values {...current} /> : <Picture {...current} show={show} />)}
          {hasEvents && <Totals {...current} />}
          {current.report.eventsOutside !== undefined && <p className="muted note">Not shown: {plural(current.report.eventsOutside, "event")} before 1971 or after 2099.</p>}
        </div>
      )}
    </div>
  );
}
