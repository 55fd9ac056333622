// Recent activity of the cluster, newest first.

import { clock } from "../format";
import type { ClusterEvent } from "../types";
import { Badge, Empty, type Tone } from "../ui";

const NODE: Record<string, [Tone, string]> = {
  silent: ["bad", "does not respond to this gateway"],
  answering: ["good", "responds again"],
  fenced: ["bad", "was fenced by the controller"],
  serving: ["good", "is serving"],
  draining: ["warn", "is being drained"],
  joined: ["good", "joined"],
  removed: ["plain", "was removed"],
};

const TOPIC: Record<string, string> = {
  created: "was created",
  deleted: "was deleted",
  replaced: "was deleted and created again",
  widened: "has more partitions",
};

function node(id: number | null): string {
  return id === null ? "none" : `node ${id}`;
}

export function describe(event: ClusterEvent): [Tone, string, string] {
  switch (event.kind) {
    case "node": {
      const [tone, words] = NODE[event.state] ?? ["plain", event.state];
      return [tone, "node", `Node ${event.node} ${words}`];
    }
    case "controller":
      return ["info", "controller", `Controller: ${node(event.from)} → ${node(event.to)}`];
    case "election": {
      const to = event.to === null ? "no leader" : `led by ${node(event.to)}`;
      return [event.to === null ? "bad" : "info", "election", `${event.topic}-${event.partition} ${to} (was ${node(event.from)}), epoch ${event.epoch}`];
    }
    case "isr": {
      const left = event.left.length > 0 ? ` − ${event.left.join(", ")}` : "";
      const joined = event.joined.length > 0 ? ` + ${event.joined.join(", ")}` : "";
      return [event.left.length > 0 ? "warn" : "good", "ISR", `${event.topic}-${event.partition}${left}${joined}: in sync ${event.isr.join(", ")}`];
    }
    case "topic":
      return ["plain", "topic", `${event.topic} ${TOPIC[event.state] ?? event.state}`];
    case "elections":
      return ["info", "election", `and ${event.more} more elections`];
    case "isrs":
      return ["warn", "ISR", `and ${event.more} more changes of in-sync replicas`];
    case "topics":
      return ["plain", "topic", `and ${event.more} more topics`];
  }
}

export function Events({ events }: { events: ClusterEvent[] }) {
  if (events.length === 0) {
    return <Empty title="No activity yet">Elections, changes of in-sync replicas, and nodes that join, leave or fail appear here.</Empty>;
  }
  return (
    <ol className="events" aria-live="polite" aria-relevant="additions">
      {events.map((event, index) => {
        const [tone, kind, words] = describe(event);
        return (
          <li key={`${event.t}-${events.length - index}`}>
            <time>{clock(event.t)}</time>
            <Badge tone={tone}>{kind}</Badge>
            <span>{words}</span>
          </li>
        );
      })}
    </ol>
  );
}
