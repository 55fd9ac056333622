// The dead letters of a queue that wait, and the decision about one: redrive or discard.

import "./queue_letters.css";
import { useState } from "react";
import { query, useLoad } from "../api";
import { change } from "../change";
import { NONE, count, dateTime, unreordered } from "../format";
import { Action, Dialog } from "../forms";
import type * as Api from "../openapi";
import { useRights } from "../rights";
import { link, recordLink, setParameters, useParameters } from "../route";
import { Empty, Excerpt, ProblemMessage } from "../ui";

const RELOAD_MS = 3_000;

type Letter = Api.QueueLetter;
type Decision = "redrive" | "discard";

const placeOf = ({ partition, offset }: Api.RecordPosition) => `${partition}:${offset}`;

/// Reads a place such as "0:17" from the address.
function positionOf(place: string): Api.RecordPosition | undefined {
  const [, partition, offset] = /^(\d{1,9}):(\d{1,15})$/.exec(place) ?? [];
  return partition === undefined ? undefined : { partition: Number(partition), offset: Number(offset) };
}

function Reason({ letter }: { letter: Letter }) {
  return letter.reason ? <Excerpt text={letter.reason} /> : <i>no reason given</i>;
}

function Job({ letter: { key, value } }: { letter: Letter }) {
  return <>{key && <strong>{unreordered(key)} </strong>}{value === null ? <i>no text</i> : <Excerpt text={value} />}</>;
}

function DecisionDialog({ path, topic, letter, decision, close }: { path: string; topic: string; letter: Letter; decision: Decision; close: () => void }) {
  const place = placeOf(letter);
  const discards = decision === "discard";
  const submit = async () => {
    await change("POST", `${path}/dead-letters/${letter.partition}/${letter.offset}/${decision}`);
    return discards ? `Discarded dead letter ${place}.` : `Sent the job of dead letter ${place} again.`;
  };
  const action = discards ? "Discard" : "Redrive";
  return (
    <Dialog title={`${action} dead letter ${place}`} action={action} submit={submit} close={close} losses={[discards && "The job will not run, and no redrive will send it."]}>
      <div className="letter-job"><p><Reason letter={letter} /></p><p className="mono"><Job letter={letter} /></p></div>
      <p className="muted">{discards ? "The letter stays in the dead-letter topic until retention removes it." : `The job is written to ${topic} as a new record. Other groups that read the topic get it too.`}</p>
    </Dialog>
  );
}

/// `path` is that of the queue. `changed` is called after a decision.
export function Letters({ path, topic, changed }: { path: string; topic: string; changed: () => void }) {
  const parameter = useParameters();
  const wanted = positionOf(parameter("letter"));
  const from = wanted ?? positionOf(parameter("from"));
  const { data, problem, reload } = useLoad<Api.QueueLetters>(`${path}/dead-letters${query({ ...from })}`, RELOAD_MS);
  const [chosen, setChosen] = useState<{ letter: Letter; decision: Decision }>();
  const refusal = useRights("topic", topic).refusal("write");
  const goTo = (position: Api.RecordPosition | null) => setParameters({ letter: "", from: position === null ? "" : placeOf(position) });
  const isWanted = (letter: Letter) => wanted !== undefined && placeOf(letter) === placeOf(wanted);
  const isWhole = from === undefined && data?.next === null;
  return (
    <>
      {problem !== undefined && <ProblemMessage problem={problem} retrying />}
      {wanted !== undefined && data?.letters.some(isWanted) === false && <p className="muted note" role="status">Dead letter {placeOf(wanted)} does not wait: it was redriven, discarded or deleted.</p>}
      {data?.letters.length === 0 && <Empty title={isWhole ? "No dead letter waits" : "No dead letter waits in this part of the list"} />}
      {data !== undefined && data.letters.length > 0 && (
        <>
          <div className="letter letter-head" aria-hidden="true"><span>Time</span><span>Letter</span><span className="num">Deliveries</span><span>Reason and job</span></div>
          <ol aria-label="Dead letters">
            {data.letters.map((letter) => (
              <li key={placeOf(letter)} className={isWanted(letter) ? "letter wanted" : "letter"}>
                <time>{dateTime(letter.timestamp).replace(/\.\d+$/, "")}</time>
                <a href={recordLink(data.topic, letter.partition, letter.offset)} title="Show the whole letter">{placeOf(letter)}</a>
                <span className="num deliveries">{letter.deliveries === null ? NONE : count(letter.deliveries)}<span> {letter.deliveries === 1 ? "delivery" : "deliveries"}</span></span>
                <div className="letter-job"><p><Reason letter={letter} /></p><p className="mono"><Job letter={letter} /></p></div>
                <div className="actions">
                  <Action label={`Redrive ${placeOf(letter)}`} refusal={refusal} onClick={() => setChosen({ letter, decision: "redrive" })}>Redrive</Action>
                  <Action label={`Discard ${placeOf(letter)}`} kind="danger" onClick={() => setChosen({ letter, decision: "discard" })}>Discard</Action>
                </div>
              </li>
            ))}
          </ol>
        </>
      )}
      {data !== undefined && (
        <div className="actions letter-foot">
          {from !== undefined && <button type="button" className="action" onClick={() => goTo(null)}>First letters</button>}
          {data.next !== null && <button type="button" className="action" onClick={() => goTo(data.next)}>Next letters</button>}
          <a href={link("topics", data.topic)}>Search all letters in {data.topic}</a>
        </div>
      )}
      {chosen !== undefined && <DecisionDialog path={path} topic={topic} {...chosen} close={() => (setChosen(undefined), reload(), changed())} />}
    </>
  );
}
