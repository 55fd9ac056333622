// The result of a dry run of the rules.

import { count, plural } from "../format";
import type * as Api from "../openapi";
import { Badge, Stat, type Tone } from "../ui";

type Effect = "changed" | "newlyRejected" | "newlyAccepted";
/// The fields of an event, or `reason` if it is rejected.
type Fields = Record<string, string>;

export type DryRun = Api.IngestRulesDryRun;

const EFFECTS: Record<Effect, [string, Tone]> = {
  changed: ["changed", "warn"],
  newlyRejected: ["newly rejected", "bad"],
  newlyAccepted: ["newly accepted", "good"],
};

/// What the change puts at risk, for the dialogue.
export function losses(report: DryRun): string[] {
  return [
    report.newIdentity > 0 && `${plural(report.newIdentity, "event")} would get a new identity, and count again if sent again.`,
    report.newlyRejected > 0 && `${plural(report.newlyRejected, "event")} would be rejected. Events that were counted stay counted.`,
    ...report.losses,
    report.changes.some(({ key }) => key.startsWith("tenants.") && !key.includes(".quota.")) && "The tenants change. Users may gain or lose access to events.",
  ].filter((loss) => loss !== false);
}

/// The fields of `one` that `other` does not have with the same value.
function differing(one: Fields, other: Fields): string {
  const shown = ([name, value]: [string, string]) => (name === "reason" ? `rejected, ${value}` : `${name} ${name === "id" ? value.slice(0, 12) : value}`);
  return Object.entries(one).filter(([name, value]) => other[name] !== value).map(shown).join(", ");
}

export function DryRunReport({ report }: { report: DryRun }) {
  if (report.events === 0 && !report.partial) return <p className="muted">There are no events to try the rules on.</p>;
  const fields = Object.entries(report.fields).map(([name, events]) => `${name} ${count(events)}`);
  return (
    <section className="dry-run" aria-label="Dry run">
      <p className="muted">Tried on the newest {plural(report.events, "event")}.{report.partial && " Some partitions did not respond in time."}</p>
      <div className="stats">
        <Stat label="Unchanged" value={count(report.unchanged)} />
        <Stat label="Changed" value={count(report.changed)} note={fields.join(", ")} tone={report.changed > 0 ? "warn" : undefined} />
        <Stat label="Newly rejected" value={count(report.newlyRejected)} tone={report.newlyRejected > 0 ? "bad" : undefined} />
        <Stat label="Newly accepted" value={count(report.newlyAccepted)} />
      </div>
      {report.examples.length > 0 && (
        <details>
          <summary>{plural(report.examples.length, "example")}</summary>
          {report.examples.map(({ effect, original, before, after }, index) => (
            <div className="example" key={index}>
              <Badge tone={EFFECTS[effect][1]}>{EFFECTS[effect][0]}</Badge> <code>{original}</code>
              <dl>
                <dt>Now</dt><dd>{differing(before, after)}</dd>
                <dt>Then</dt><dd>{differing(after, before)}</dd>
              </dl>
            </div>
          ))}
        </details>
      )}
    </section>
  );
}
