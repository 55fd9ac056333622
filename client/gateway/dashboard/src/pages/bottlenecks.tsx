// The limits that hold back the clients of a topic or a group, as in `strandline topic describe`.

import { useLoad } from "../api";
import { plural } from "../format";
import type { BottleneckList } from "../openapi";
import { Badge, Panel, Prose } from "../ui";

const RELOAD_MS = 10_000;
const SHOWN = 5;

/// The bottlenecks of the topic or group at `path`; nothing if there are none.
export function Bottlenecks({ path }: { path: string }) {
  const all = useLoad<BottleneckList>(`${path}/bottlenecks`, RELOAD_MS).data?.bottlenecks ?? [];
  if (all.length === 0) return null;
  return (
    <Panel title="Bottlenecks of the last minute" aside={<code>strandline cluster doctor</code>}>
      <ol className="findings">
        {all.slice(0, SHOWN).map((bottleneck, index) => (
          <li key={index} data-bottleneck={bottleneck.limit}>
            <Badge tone={bottleneck.refused > 0 ? "warn" : "info"}>{bottleneck.refused > 0 ? "refused" : "delayed"}</Badge>
            <div>
              <p><Prose text={bottleneck.what} /></p>
            </div>
          </li>
        ))}
      </ol>
      {all.length > SHOWN && <p className="note muted">and {plural(all.length - SHOWN, "more bottleneck")}</p>}
    </Panel>
  );
}
