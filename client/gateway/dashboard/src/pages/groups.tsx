// Consumer groups: members, assignments and lag.

import { useEffect, useState } from "react";
import { query, segment, useLoad } from "../api";
import { change } from "../change";
import { NONE, age, compact, count, dateTime, plural, rate } from "../format";
import { Action, Dialog } from "../forms";
import { MEANING } from "../meanings";
import { PagedTable } from "../paged";
import { useRights } from "../rights";
import { go, link, recordLink, useParameters } from "../route";
import { useSorting } from "../sorting";
import type { Group, GroupLag, GroupSummary } from "../types";
import { Badge, Empty, Panel, SearchBox, Stat, ProblemMessage, groupTone } from "../ui";
import { VisibleList } from "../visible";
import { Bottlenecks } from "./bottlenecks";
import { ResetOffsets } from "./group_reset";
import { SkipDialog } from "./group_skip";
import { GroupCharts } from "./history";

const SHOWN = 300;
/// Rows that are in view for less time are not looked up.
const SETTLE_MS = 300;
const TIME_LAG_RELOAD_MS = 10_000;

/// An upper bound, because a deleted offset may have held the marker of a transaction.
const missedCount = (offsets: number | null | undefined) => `${offsets ? "up to " : ""}${compact(offsets)}`;

function Missed({ records }: { records: number | null }) {
  return <span className={records ? "wrong" : ""}>{missedCount(records)}</span>;
}

/// The leaders read a record for this figure, so only the rows in view ask for it.
function TimeLag({ group }: { group: GroupSummary }) {
  const [isInView, setInView] = useState(false);
  useEffect(() => {
    const timer = setTimeout(() => setInView(true), SETTLE_MS);
    return () => clearTimeout(timer);
  }, []);
  const hasOffsets = group.state !== "View" && group.partitions > 0;
  const { data } = useLoad<GroupLag>(isInView && hasOffsets && group.lag > 0 ? `/v1/groups/${segment(group.group)}/lag` : null, TIME_LAG_RELOAD_MS);
  if (!hasOffsets) return NONE;
  return age(group.lag === 0 ? 0 : data?.lagMs);
}

function List() {
  const search = useParameters()("search").trim();
  const cluster = useRights();
  return (
    <Panel
      title="Groups"
      aside={<SearchBox label="Search groups by name" />}
    >
      {cluster.known && (cluster.may("describe") ? <AllGroups search={search} /> : <OwnGroups search={search} />)}
    </Panel>
  );
}

function OwnGroups({ search }: { search: string }) {
  return (
    <VisibleList<{ group: string; state: string }>
      of="groups"
      label="Groups"
      search={search}
      name={(group) => group.group}
      open={(group) => go(link("groups", group.group))}
      columns={[
        { title: "Group", sort: "group", cell: (group) => <a href={link("groups", group.group)} tabIndex={-1}>{group.group}</a>, width: "minmax(8rem, 2fr)" },
        { title: "State", sort: "state", cell: (group) => <Badge tone={groupTone(group.state)}>{group.state}</Badge>, width: "minmax(7rem, 1fr)" },
      ]}
    />
  );
}

function AllGroups({ search }: { search: string }) {
  const sorting = useSorting(["group", "state", "partitions", "rate", "missed", "lag"]);
  // Among thousands of groups, the gateway needs a while to learn the offsets of each.
  const known = (group: GroupSummary, value: number) => (group.partitions === 0 ? null : value);
  return (
    <PagedTable<GroupSummary>
      sorting={sorting}
      label="Groups"
      path={(page, size) => `/v1/cluster/groups${query({ search, sort: sorting.by, descending: String(sorting.descending), page, size })}`}
      rows={(answer: { groups: GroupSummary[] }) => answer.groups}
      rowKey={(group) => group.group}
      everyMs={2_000}
      maxRows={18}
      open={(group) => group.state !== "View" && go(link("groups", group.group))}
      empty={
        search === "" ? (
          <Empty title="No consumer groups yet">
            A group appears when its first consumer joins: <code>strandline consume events --group mine</code>
          </Empty>
        ) : (
          <Empty title="No matching groups" />
        )
      }
      columns={[
        {
          title: "Group",
          sort: "group",
          cell: (group) =>
            group.state === "View" ? (
              <>{group.group} <span className="muted">offsets kept in the store</span></>
            ) : (
              <a href={link("groups", group.group)} tabIndex={-1}>{group.group}</a>
            ),
          width: "minmax(8rem, 2fr)",
        },
        { title: "State", sort: "state", cell: (group) => <Badge tone={groupTone(group.state)}>{group.state}</Badge>, width: "minmax(7rem, 1fr)" },
        { title: "Partitions", sort: "partitions", cell: (group) => compact(known(group, group.partitions)), width: "5.5rem", number: true, extra: true },
        { title: "Read rate", meaning: MEANING.readRate, sort: "rate", cell: (group) => rate(known(group, group.rate)), width: "5.5rem", number: true, extra: true },
        { title: "Missed", meaning: MEANING.missed, sort: "missed", cell: (group) => <Missed records={known(group, group.missed)} />, width: "minmax(3rem, 6rem)", number: true, extra: true },
        { title: "Time lag", meaning: MEANING.timeLag, cell: (group) => <TimeLag group={group} />, width: "minmax(3rem, 5rem)", number: true, extra: true },
        { title: "Lag", meaning: MEANING.lag, sort: "lag", cell: (group) => compact(known(group, group.lag)), width: "5rem", number: true },
      ]}
    />
  );
}

function DeleteGroup({ group, members, lag }: { group: string; members: number; lag: GroupLag | undefined }) {
  const [open, setOpen] = useState(false);
  const refusal = useRights("group", group).refusal("delete") ?? (members > 0 ? `Stop the group's ${plural(members, "member")} first` : undefined);
  const submit = async () => {
    await change("DELETE", `/v1/groups/${segment(group)}`);
    go(link("groups"));
    return `Deleted group ${group}.`;
  };
  const losses = [
    <>Deletes its committed offsets{lag !== undefined && <> in <strong>{plural(lag.partitions.length, "partition")}</strong>, with {plural(lag.lag, "unread record")}</>}. This cannot be undone.</>,
    <>A consumer that joins later starts where its <code>auto.offset.reset</code> says, so it skips records or reads them again.</>,
  ];
  return (
    <>
      <Action kind="danger" refusal={refusal} onClick={() => setOpen(true)}>Delete group</Action>
      {open && <Dialog title={`Delete group ${group}`} action="Delete group" submit={submit} close={() => setOpen(false)} losses={losses} typed={group} />}
    </>
  );
}

function Figures({ name, group, lag, theme, changed }: { name: string; group: Group | undefined; lag: GroupLag | undefined; theme: string; changed: () => void }) {
  const [skipping, setSkipping] = useState<{ topic: string; partition: number }>();
  const skipRefusal = useRights("group", name).refusal("read") ?? (group?.members.length ? "Stop the group's consumers first" : undefined);
  // Without an offset or a leader, the lag is unknown and not 0.
  const measured = lag?.partitions.some((partition) => partition.lag !== null) ? lag : undefined;
  const silent = lag?.partitions.filter((partition) => partition.lag === null).length ?? 0;
  const owners = new Map((group?.members ?? []).flatMap((member) => member.partitions.map((p) => [`${p.topic}-${p.partition}`, member.clientId || member.memberId] as const)));
  return (
    <>
      <div className="stats">
        <Stat label="State" value={group === undefined ? "–" : <Badge tone={groupTone(group.state)}>{group.state}</Badge>} note={group === undefined ? "" : `generation ${group.generation}`} />
        <Stat label="Lag" meaning={MEANING.lag} value={compact(measured?.lag)} note={silent > 0 ? `without ${plural(silent, "partition")}` : "unread records"} />
        <Stat label="Time lag" meaning={MEANING.timeLag} value={age(measured?.lagMs)} note="oldest unread record" />
        <Stat label="Missed" meaning={MEANING.missed} value={missedCount(measured?.missed)} note="deleted while unread" tone={measured?.missed ? "bad" : undefined} />
        <Stat label="Members" value={group === undefined ? "–" : group.members.length} />
        <Stat label="Assignor" value={group?.protocol || "–"} />
        <Stat label="Coordinator" value={group === undefined ? "–" : `Node ${group.coordinator}`} />
      </div>
      <GroupCharts group={name} lag={measured?.lag} theme={theme} />
      <div className="grid wide-left">
        <Panel title="Lag by partition">
          {lag !== undefined && lag.partitions.length === 0 && <Empty title="No committed offsets">The group has not committed an offset yet.</Empty>}
          {lag !== undefined && lag.partitions.length > 0 && (
            <div className="scroll tall">
              <table className="with-actions" aria-label="Lag by partition">
                <thead>
                  <tr><th>Partition</th><th className="extra">Owner</th><th className="num extra">Committed</th><th className="num extra">End offset</th><th className="num">Lag</th><th className="num">Time lag</th><th className="num">Missed</th><th><span className="sr">Changes</span></th></tr>
                </thead>
                <tbody>
                  {lag.partitions.slice(0, SHOWN).map((p) => (
                    <tr key={`${p.topic}-${p.partition}`} title={p.committedAt === null ? undefined : `committed ${dateTime(p.committedAt)}`}>
                      <td><a href={`${link("topics", p.topic)}?partition=${p.partition}`}>{p.topic}-{p.partition}</a></td>
                      <td className="muted extra">{owners.get(`${p.topic}-${p.partition}`) ?? "none"}</td>
                      <td className="num extra"><a href={recordLink(p.topic, p.partition, p.committed)} title="The next record that the group reads">{count(p.committed)}</a></td>
                      <td className="num extra">{count(p.highWatermark)}</td>
                      <td className="num">{compact(p.lag)}</td>
                      <td className="num">{age(p.lagMs)}</td>
                      <td className="num"><Missed records={p.missed} /></td>
                      <td className="num">
                        <Action refusal={skipRefusal ?? (p.lag ? undefined : "No record to skip")} label={`Skip one record of ${p.topic}-${p.partition}`} onClick={() => setSkipping(p)}>Skip one</Action>
                      </td>
                    </tr>
                  ))}
                </tbody>
              </table>
              {lag.partitions.length > SHOWN && <p className="muted note">Showing the first {SHOWN} of {plural(lag.partitions.length, "partition")}.</p>}
            </div>
          )}
        </Panel>
        <Panel title="Members and assignments">
          {group !== undefined && group.members.length === 0 && <Empty title="No members">The committed offsets are kept for the next member.</Empty>}
          <ul className="members">
            {group?.members.map((member) => (
              <li key={member.memberId}>
                <strong>{member.clientId || member.memberId}</strong> <span className="muted">{member.clientHost}</span>
                <p className="member-id">{member.instanceId ?? member.memberId}</p>
                <p className="chips">
                  {member.partitions.length === 0 && <span className="muted">no partitions</span>}
                  {member.partitions.slice(0, 60).map((p) => <span className="chip" key={`${p.topic}-${p.partition}`}>{p.topic}-{p.partition}</span>)}
                  {member.partitions.length > 60 && <span className="muted">and {member.partitions.length - 60} more</span>}
                </p>
              </li>
            ))}
          </ul>
        </Panel>
      </div>
      {skipping !== undefined && <SkipDialog group={name} topic={skipping.topic} partition={skipping.partition} close={() => (setSkipping(undefined), changed())} />}
    </>
  );
}

function Detail({ name, theme }: { name: string; theme: string }) {
  const path = `/v1/groups/${segment(name)}`;
  const { data: group, problem } = useLoad<Group>(path, 2_000);
  const { data: lag, problem: lagProblem, reload } = useLoad<GroupLag>(`${path}/lag`, 2_000);
  const isMissing = problem?.status === 404;
  return (
    <>
      <div className="page-head">
        <p className="crumbs">
          <a href={link("groups")}>Groups</a> / <strong>{name}</strong>
        </p>
        {group !== undefined && (
          // An open dialogue outlives the group, to show the outcome of its change.
          <div className="actions" hidden={isMissing}>
            <ResetOffsets group={name} members={group.members.length} topics={lag && [...new Set(lag.partitions.map((p) => p.topic))]} changed={reload} />
            <DeleteGroup group={name} members={group.members.length} lag={lag} />
          </div>
        )}
      </div>
      {problem !== undefined && !isMissing && <ProblemMessage problem={problem} retrying />}
      {lagProblem !== undefined && lagProblem.status !== problem?.status && <ProblemMessage problem={lagProblem} retrying />}
      {isMissing && (
        <Panel>
          <Empty title={`Consumer group ${name} does not exist`}>It may have been deleted, or it may be a <a href={link("queues") + query({ search: name })}>queue</a>.</Empty>
        </Panel>
      )}
      {!isMissing && group !== undefined && <Bottlenecks path={path} />}
      {!isMissing && (group ?? problem) !== undefined && <Figures name={name} group={group} lag={lag} theme={theme} changed={reload} />}
    </>
  );
}

export function GroupsPage({ name, theme }: { name: string | undefined; theme: string }) {
  return (
    <>
      <h1 className="sr">{name === undefined ? "Groups" : `Group ${name}`}</h1>
      {name === undefined ? <List /> : <Detail name={name} theme={theme} />}
    </>
  );
}
