// The webhooks with the state of their deliveries, and the undelivered messages of one of them.

import type * as Api from "../openapi";
import "./ingest_webhooks.css";
import { useEffect, useState } from "react";
import { query, useLoad } from "../api";
import { change, useChange } from "../change";
import { count, dateTime, plural } from "../format";
import { Action, ChangeProblem, Dialog, announce } from "../forms";
import { useRights, type Operation } from "../rights";
import { Badge, Empty, ProblemMessage, Tabs, type Tone } from "../ui";
import { setParameters, useParameters } from "../route";
import type { TabProps } from "./ingest_tab";

/// For a tenant, the members from `receiver` on are null if the webhook reports on all tenants.
type Webhook = Api.Webhook;
type Message = Api.WebhookMessage;

const STATUS = {
  ok: ["good", "Delivering"],
  failing: ["warn", "Failing"],
  gone: ["bad", "Stopped by the receiver"],
  idle: ["bad", "No gateway delivers"],
} satisfies Record<string, [Tone, string]>;
const LIMIT = 25;
const MAX_NAMED_TENANTS = 5;

const pathOf = (webhook: Webhook) => `/api/webhooks/${encodeURIComponent(webhook.name)}`;
const time = (text: string) => dateTime(Date.parse(text)).replace(/\.\d+$/, "");

/// Why the user may not do this, neither as an operator nor as a tenant.
function useRefusal(): (operation: Operation) => string | undefined {
  const [all, own] = [useRights("topic", "ingest.events"), useRights("topic", "ingest.tenant")];
  return (operation) => (all.may(operation) ? undefined : own.refusal(operation));
}

export function Webhooks({ tenant }: TabProps) {
  const chosenName = useParameters()("webhook");
  const { data, problem, reload } = useLoad<Api.Webhooks>(`/api/webhooks${query({ tenant })}`, 2_000);
  const webhooks = data?.webhooks ?? [];
  const chosen = webhooks.find(({ name }) => name === chosenName) ?? webhooks[0];
  return (
    <>
      {problem !== undefined && <ProblemMessage problem={problem} retrying />}
      {data !== undefined && webhooks.length === 0 && (
        <Empty title="No webhooks">Add <code>[[webhooks]]</code> to the rules to be told about rejected and failed events.</Empty>
      )}
      <ul className="webhooks" aria-label="Webhooks">
        {webhooks.map((webhook) => <Card key={webhook.name} webhook={webhook} isChosen={webhook === chosen} changed={reload} />)}
      </ul>
      {chosen !== undefined && <Messages key={chosen.name} webhook={chosen} tenant={tenant} changed={reload} />}
    </>
  );
}

function Card({ webhook, isChosen, changed }: { webhook: Webhook; isChosen: boolean; changed: () => void }) {
  const { name, status, threshold, exceeded } = webhook;
  const refusal = useRefusal()("write");
  const { run, problem } = useChange();
  const post = (what: string, done: string) => () => void run(() => change("POST", `${pathOf(webhook)}/${what}`).then(() => (announce(done), changed())));
  const causes = webhook.on.map((cause) => (cause === "threshold" && threshold !== null ? `more than ${threshold.percent} % ${threshold.of} in ${threshold.minutes} min` : `${cause} events`));
  const more = exceeded.length - MAX_NAMED_TENANTS;
  const figures = [["Delivered", webhook.delivered], ["Backlog", webhook.backlog], ["Pending", webhook.pending], ["Dead letters", webhook.dead]] as const;
  return (
    <li aria-label={name} aria-current={isChosen || undefined}>
      <header>
        <h3>{name}</h3>
        {status !== null && <Badge tone={STATUS[status][0]}>{STATUS[status][1]}</Badge>}
      </header>
      {webhook.receiver !== null && <p className="mono">{webhook.receiver}</p>}
      <p className="muted">{webhook.tenant === null ? "All tenants" : `Tenant ${webhook.tenant}`}: {causes.join(", ")}</p>
      <dl>
        {figures.map(([label, value]) => value !== null && (
          <div key={label} className={label === "Dead letters" && value > 0 ? "wrong" : undefined}><dt>{label}</dt><dd>{count(value)}</dd></div>
        ))}
      </dl>
      {webhook.deliveredAt !== null && <p className="muted">Last delivery: {time(webhook.deliveredAt)}</p>}
      {exceeded.length > 0 && <p className="wrong">Over the limit: {exceeded.length === 1 ? "tenant" : "tenants"} {exceeded.slice(0, MAX_NAMED_TENANTS).join(", ")}{more > 0 && ` and ${count(more)} more`}</p>}
      {webhook.error !== null && <p className="wrong">{webhook.error}</p>}
      <ChangeProblem problem={problem} />
      <div className="actions">
        {!isChosen && <Action label={`Messages of ${name}`} onClick={() => setParameters({ webhook: name })}>Messages</Action>}
        {status !== null && <Action label={`Send a test to ${name}`} refusal={refusal} onClick={post("test", `Sending a test message to ${name}.`)}>Send a test</Action>}
        {status === "gone" && <Action kind="primary" label={`Resume ${name}`} refusal={refusal} onClick={post("resume", `Resumed ${name}.`)}>Resume</Action>}
      </div>
    </li>
  );
}

function Messages({ webhook, tenant, changed }: { webhook: Webhook; tenant: string | undefined; changed: () => void }) {
  const [{ state, skip }, setView] = useState<{ state: "dead" | "pending"; skip: number }>({ state: "dead", skip: 0 });
  const [shown, setShown] = useState<Message>();
  const [discarding, setDiscarding] = useState<Message | "all">();
  const path = pathOf(webhook);
  const { data, problem, reload } = useLoad<Api.WebhookMessages>(`${path}/messages${query({ tenant, state, limit: LIMIT, skip })}`, 2_000);
  const refusal = useRefusal();
  const retrying = useChange();
  const [total, messages] = [data?.total ?? 0, data?.messages ?? []];
  if (data !== undefined && skip > 0 && skip >= total) setView({ state, skip: 0 });
  const post = async (what: "retry" | "discard", which: Message | "all") => {
    const done = await change<Api.WebhookMessagesChanged>("POST", `${path}/${what}${query(which === "all" ? { tenant, all: "true" } : { tenant, id: which.id })}`);
    reload();
    changed();
    return `${what === "retry" ? "Retrying" : "Discarded"} ${plural(done.count, "message")}.`;
  };
  const retry = (which: Message | "all") => () => void retrying.run(() => post("retry", which).then(announce));
  const isDead = state === "dead";
  const discardRefusal = webhook.status === null ? "Only an operator may discard messages of a webhook for all tenants" : refusal("delete");
  return (
    <section className="webhook-messages" aria-label={`Undelivered messages of ${webhook.name}`}>
      <div className="controls">
        <h3>Messages of {webhook.name}</h3>
        <Tabs label="Place of the messages" tabs={[["dead", "Dead letters"], ["pending", "Pending"]]} now={state} go={(to) => setView({ state: to, skip: 0 })} />
        {isDead && total > 0 && (
          <span className="actions">
            <Action refusal={refusal("write")} onClick={retry("all")}>Retry all</Action>
            <Action kind="danger" refusal={discardRefusal} onClick={() => setDiscarding("all")}>Discard all</Action>
          </span>
        )}
        {total > LIMIT && (
          <span className="pager">
            <button type="button" disabled={skip === 0} onClick={() => setView({ state, skip: skip - LIMIT })}>Newer</button>
            <button type="button" disabled={skip + LIMIT >= total} onClick={() => setView({ state, skip: skip + LIMIT })}>Older</button>
          </span>
        )}
      </div>
      {problem !== undefined && <ProblemMessage problem={problem} retrying />}
      <ChangeProblem problem={retrying.problem} />
      {data !== undefined && total === 0 && (
        <Empty title={isDead ? "The dead-letter queue is empty" : "No pending messages"}>{isDead ? "Messages appear here after their last attempt." : "Messages wait here between attempts."}</Empty>
      )}
      {messages.length > 0 && (
        <div className="scroll tall">
          <table aria-label={isDead ? "Dead letters" : "Pending messages"}>
            <thead>
              <tr>
                <th className="extra">Created</th><th>Type</th><th className="extra">Tenant</th><th className="num extra">Attempts</th>
                <th className="extra">Error</th>{!isDead && <th className="extra">Next attempt</th>}<th><span className="sr">Actions</span></th>
              </tr>
            </thead>
            <tbody>
              {messages.map((message) => (
                <tr key={message.id}>
                  <td className="nowrap extra">{time(message.createdAt)}</td>
                  <td>{message.type}</td>
                  <td className="extra name-cell">{message.tenant}</td>
                  <td className="num extra">{message.attempts}</td>
                  <td className="extra">{message.error}</td>
                  {!isDead && <td className="nowrap extra">{message.dueAt !== null && time(message.dueAt)}</td>}
                  <td>
                    <span className="actions">
                      <Action label={`Show ${message.id}`} onClick={() => setShown(shown?.id === message.id ? undefined : message)}>Show</Action>
                      {isDead && <Action label={`Retry ${message.id}`} refusal={refusal("write")} onClick={retry(message)}>Retry</Action>}
                      {isDead && <Action kind="danger" label={`Discard ${message.id}`} refusal={discardRefusal} onClick={() => setDiscarding(message)}>Discard</Action>}
                    </span>
                  </td>
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
      {shown !== undefined && messages.some(({ id }) => id === shown.id) && <Body key={shown.id} path={`${path}/messages/${encodeURIComponent(shown.id)}${query({ tenant })}`} />}
      {discarding !== undefined && (
        <Dialog
          title={`Discard from the dead-letter queue of ${webhook.name}`}
          action="Discard"
          losses={[`${discarding === "all" ? plural(total, "message") : `The message ${discarding.id}`} will never reach the receiver.`]}
          submit={() => post("discard", discarding)}
          close={() => setDiscarding(undefined)}
        >
          <p>The events themselves stay in the lists of rejected events and dead letters.</p>
        </Dialog>
      )}
    </section>
  );
}

function Body({ path }: { path: string }) {
  const { data, problem } = useLoad<Message>(path);
  const [place, setPlace] = useState<HTMLElement | null>(null);
  const isLoaded = data !== undefined;
  useEffect(() => void place?.scrollIntoView({ block: "nearest" }), [place, isLoaded]);
  return (
    <div className="record-more" ref={setPlace}>
      {problem !== undefined && <ProblemMessage problem={problem} />}
      {data !== undefined && (
        <>
          <p><span className="mono">{data.id}</span>{data.error !== null && `: ${data.error}`}</p>
          <pre aria-label="Body of the message" tabIndex={0}>{JSON.stringify(data.body, null, 2)}</pre>
        </>
      )}
    </div>
  );
}
