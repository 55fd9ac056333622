// Open transactions, and the groups that wait for them.

import { query, useLoad } from "../api";
import { count, elapsed, plural } from "../format";
import type * as Api from "../openapi";
import { link } from "../route";
import { Badge, Empty, Panel, ProblemMessage, Stat } from "../ui";

const SHOWN_PARTITIONS = 20;
const STATES: Record<string, string> = { Ongoing: "open", PrepareCommit: "committing", PrepareAbort: "aborting" };

type Transaction = Api.OpenTransaction;

const useTransactions = (everyMs: number) => useLoad<Api.OpenTransactions>("/v1/transactions", everyMs);

export function TransactionsStat() {
  const { data } = useTransactions(10_000);
  return <Stat label="Open transactions" value={count(data?.total)} note={<a href={link("cluster", "transactions")}>show transactions</a>} />;
}

function Groups({ names }: { names: string[] }) {
  return <>{names.map((name, index) => <span key={name}>{index > 0 && ", "}<a href={link("groups", name)}>{name}</a></span>)}</>;
}

function Open({ transaction: { transactionalId, state, openMs, timeoutMs, partitions, pendingGroups } }: { transaction: Transaction }) {
  const age = openMs !== null && `for ${elapsed(0, openMs)}; times out in ${elapsed(openMs, timeoutMs)}`;
  return (
    <Panel className="transaction" title={transactionalId} aside={<><Badge tone={state === "Ongoing" ? "warn" : "info"}>{STATES[state] ?? state}</Badge> <span className="muted">{age}</span></>}>
      {pendingGroups.length > 0 && <p className="note">It has offsets of <Groups names={pendingGroups} />, whose consumers cannot start those partitions until it ends.</p>}
      {partitions.length > 0 && (
        <table aria-label={`Partitions of ${transactionalId}`}>
          <thead>
            <tr><th>Partition</th><th className="num extra">Last stable offset</th><th className="num">Records held back</th><th>Groups that read it</th></tr>
          </thead>
          <tbody>
            {partitions.slice(0, SHOWN_PARTITIONS).map(({ topic, partition, stableEnd, highWatermark, groups }) => (
              <tr key={`${topic}-${partition}`}>
                <td><a href={link("topics", topic) + query({ partition, offset: stableEnd, uncommitted: "true" })}>{topic}-{partition}</a></td>
                <td className="num extra">{count(stableEnd)}</td>
                <td className="num">{count(stableEnd === null || highWatermark === null ? null : Math.max(0, highWatermark - stableEnd))}</td>
                <td>{groups.length === 0 ? <span className="muted">none</span> : <Groups names={groups} />}</td>
              </tr>
            ))}
          </tbody>
        </table>
      )}
      {partitions.length > SHOWN_PARTITIONS && <p className="muted note">Showing the first {SHOWN_PARTITIONS} of {plural(partitions.length, "partition")}.</p>}
    </Panel>
  );
}

export function TransactionsPage() {
  const { data, problem } = useTransactions(2_000);
  return (
    <>
      <h1 className="sr">Open transactions</h1>
      <p className="crumbs"><a href={link("cluster")}>Cluster</a> / <strong>Open transactions</strong></p>
      {problem !== undefined && <ProblemMessage problem={problem} retrying />}
      {data === undefined && problem === undefined && <Panel><Empty title="Loading" /></Panel>}
      {data?.total === 0 && <Panel><Empty title="No open transactions">With ACLs, the list has only the transactional ids that you may describe.</Empty></Panel>}
      {data !== undefined && data.total > 0 && (
        <p className="notice">
          Consumers of committed records wait at the oldest open transaction of a partition. To end one before its timeout: <code>strandline txn abort ID</code>
          {data.total > data.transactions.length && ` These are the oldest ${data.transactions.length} of ${count(data.total)}.`}
        </p>
      )}
      {data?.transactions.map((transaction) => <Open key={transaction.transactionalId} transaction={transaction} />)}
    </>
  );
}
