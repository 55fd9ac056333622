// Problems of the cluster and their cures, as in `strandline cluster doctor`.

import { link } from "../route";
import { plural } from "../format";
import type { Cluster, Finding } from "../types";
import { Badge, Panel, Prose, type Tone } from "../ui";

const TONES: Record<string, Tone> = { critical: "bad", warning: "warn", notice: "info" };

function Entry({ finding, brief }: { finding: Finding; brief: boolean }) {
  return (
    <li data-finding={finding.kind} className={finding.effect ? "effect" : undefined}>
      <Badge tone={TONES[finding.urgency] ?? "plain"}>{finding.urgency}</Badge>
      <div>
        <h3>{finding.title}</h3>
        <p><Prose text={finding.what} /></p>
        {!brief && (!finding.effect || finding.urgency === "critical") && <p className="cure"><Prose text={finding.cure} /></p>}
      </div>
    </li>
  );
}

/// All findings, each cause above its effects; with `brief`, only those that need somebody soon, without their cures.
export function Findings({ cluster, brief = false }: { cluster: Cluster | null; brief?: boolean }) {
  const findings = cluster?.findings;
  if (findings === undefined) return null;
  const shown = brief ? findings.filter((finding) => finding.urgency !== "notice") : findings;
  if (shown.length === 0 && brief) return null;
  const more = cluster?.moreFindings ?? 0;
  return (
    <Panel
      title={shown.length === 0 ? "Nothing is wrong" : "Needs attention"}
      aside={brief ? <a href={link("cluster")}>What to do</a> : <code>strandline cluster doctor</code>}
    >
      <ol className="findings">
        {shown.map((finding, index) => <Entry key={`${finding.kind}-${index}`} finding={finding} brief={brief} />)}
      </ol>
      {more > 0 && !brief && <p className="note muted">and {plural(more, "more finding")}</p>}
    </Panel>
  );
}

/// The reasons for which the cluster falls short on purpose, as in `strandline cluster status`; nothing if there are none.
export function Shortfalls({ cluster }: { cluster: Cluster | null }) {
  const shortfalls = cluster?.shortfalls ?? [];
  if (shortfalls.length === 0) return null;
  return (
    <Panel title="Shortfalls" aside={<code>strandline cluster status</code>}>
      <ol className="findings">
        {shortfalls.map((shortfall) => (
          <li key={shortfall.reason} data-shortfall={shortfall.reason}>
            <Badge tone="info">on purpose</Badge>
            <div>
              <p><Prose text={shortfall.what} /></p>
              <p className="cure"><Prose text={shortfall.cure} /></p>
            </div>
          </li>
        ))}
      </ol>
    </Panel>
  );
}
