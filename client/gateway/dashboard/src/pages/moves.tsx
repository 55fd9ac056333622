// Replicas that are being moved.

import { bytes, plural } from "../format";
import type { Moves } from "../types";
import { Badge, Panel } from "../ui";

export function MoveList({ moves }: { moves: Moves | undefined }) {
  if (moves === undefined || moves.count === 0) return null;
  const left = moves.bytesLeft === undefined ? "" : `, ${bytes(moves.bytesLeft)} left`;
  return (
    <Panel title="Reassignments" aside={<span className="muted">{plural(moves.count, "partition")}{left}</span>}>
      <div className="scroll tall">
        <table aria-label="Reassignments">
          <thead>
            <tr><th>Partition</th><th>From nodes</th><th>To nodes</th><th>Rule</th><th>State</th><th className="num">Left</th></tr>
          </thead>
          <tbody>
            {moves.listed.map((move) => (
              <tr key={`${move.topic}-${move.partition}`}>
                <td>{move.topic} · {move.partition}</td>
                <td>{move.from.join(" ")}</td>
                <td>{move.to.join(" ")}</td>
                <td>{move.rule}</td>
                <td><Badge tone={move.copying ? "info" : "plain"}>{move.copying ? "copying" : "waiting"}</Badge></td>
                <td className="num">{bytes(move.bytesLeft)}</td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {moves.count > moves.listed.length && <p className="note muted">and {plural(moves.count - moves.listed.length, "more partition")}</p>}
    </Panel>
  );
}
