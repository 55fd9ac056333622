// Fields that filter the charts and the live events.

import { useEffect, useId, useRef, useState, type InputHTMLAttributes } from "react";
import { query, useLoad } from "../api";
import type * as Api from "../openapi";
import { setParameters, useParameters } from "../route";
import { Field } from "../ui";

const TYPING_MS = 500;
const SUGGESTIONS = 30;

/// An input that reports its value after a pause in typing, so that not every key causes a query.
export function PatientInput({ value, commit, ...rest }: { value: string; commit: (value: string) => void } & InputHTMLAttributes<HTMLInputElement>) {
  const [draft, setDraft] = useState<string | null>(null);
  const timer = useRef<ReturnType<typeof setTimeout> | undefined>(undefined);
  useEffect(() => () => clearTimeout(timer.current), []);
  const change = (text: string) => {
    setDraft(text);
    clearTimeout(timer.current);
    timer.current = setTimeout(() => ((timer.current = undefined), commit(text)), TYPING_MS);
  };
  const finish = () => {
    if (timer.current !== undefined && draft !== null) commit(draft);
    clearTimeout(timer.current);
    timer.current = undefined;
    setDraft(null);
  };
  return <input {...rest} value={draft ?? value} onChange={(event) => change(event.target.value)} onBlur={finish} onKeyDown={(event) => event.key === "Enter" && finish()} />;
}

/// The parameter `clientId` or `metric` of the URL. Once the field is used, it suggests the most frequent names.
export function NameFilter({ name, tenant }: { name: "clientId" | "metric"; tenant: string | undefined }) {
  const value = useParameters()(name);
  const [isUsed, setUsed] = useState(false);
  const { data } = useLoad<Api.Aggregations>(isUsed ? `/api/aggregations${query({ groupBy: name, top: SUGGESTIONS, tenant })}` : null);
  const list = useId();
  return (
    <>
      <Field label={name === "metric" ? "Metric" : "Client"}>
        <PatientInput value={value} commit={(text) => setParameters({ [name]: text.trim() }, true)} placeholder="All" list={list} onFocus={() => setUsed(true)} />
      </Field>
      <datalist id={list}>{data?.aggregations.map((group) => <option key={group[name]} value={group[name]} />)}</datalist>
    </>
  );
}
