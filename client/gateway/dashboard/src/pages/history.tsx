// The charts of one topic or group. They need the right to describe the cluster, and are left out without it.

import { segment, useLoad } from "../api";
import { byteRate, compact, rate } from "../format";
import type * as Api from "../openapi";
import { Plot, type Series } from "../plot";
import { useRights } from "../rights";
import { Panel } from "../ui";

const RELOAD_MS = 2_000;
const HEIGHT = 112;

export const BYTES: Series<{ bytesIn: number | null; bytesOut: number | null }>[] = [
  { label: "in", color: "blue", value: (p) => p.bytesIn, fill: true },
  { label: "out", color: "green", value: (p) => p.bytesOut },
];
const WRITTEN: Series<Api.TopicPoint>[] = [{ label: "written", color: "blue", value: (p) => p.rate, fill: true }];
const READ: Series<Api.GroupPoint>[] = [{ label: "read", color: "green", value: (p) => p.rate, fill: true }];
const LAG: Series<Api.GroupPoint>[] = [{ label: "lag", color: "orange", value: (p) => p.lag, fill: true }];

/// Returns undefined if the user may not see the history, and no points while it is unknown.
function useHistory<P>(of: "topics" | "groups", name: string): P[] | undefined {
  const isAllowed = useRights().may("describe");
  const { data, problem } = useLoad<{ points: P[] }>(isAllowed ? `/v1/cluster/${of}/${segment(name)}/history` : null, RELOAD_MS);
  if (!isAllowed) return undefined;
  return data === undefined || problem !== undefined ? [] : data.points;
}

export function TopicCharts({ topic, theme }: { topic: string; theme: string }) {
  const points = useHistory<Api.TopicPoint>("topics", topic);
  if (points === undefined) return null;
  return (
    <div className="grid two history">
      <Panel title="Records per second">
        <Plot label="Records per second" points={points} series={WRITTEN} format={rate} theme={theme} height={HEIGHT} />
      </Panel>
      <Panel title="Bytes per second">
        <Plot label="Bytes per second" points={points} series={BYTES} format={byteRate} theme={theme} height={HEIGHT} />
      </Panel>
    </div>
  );
}

/// The last point gets the `lag` that the page shows, which was read at another moment than the history.
export function GroupCharts({ group, lag, theme }: { group: string; lag: number | undefined; theme: string }) {
  const history = useHistory<Api.GroupPoint>("groups", group);
  if (history === undefined) return null;
  const points = history.map((point) => (point === history.at(-1) ? { ...point, lag: lag ?? point.lag } : point));
  return (
    <div className="grid two history">
      <Panel title="Records per second">
        <Plot label="Records per second" points={points} series={READ} format={rate} theme={theme} height={HEIGHT} />
      </Panel>
      <Panel title="Lag in records">
        <Plot label="Lag in records" points={points} series={LAG} format={compact} theme={theme} height={HEIGHT} />
      </Panel>
    </div>
  );
}
