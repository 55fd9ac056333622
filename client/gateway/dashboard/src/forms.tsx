// Components that change things: buttons that know the user's rights, dialogues, form fields and announcements.

import { useEffect, useId, useLayoutEffect, useRef, useState, useSyncExternalStore, type InputHTMLAttributes, type ReactNode, type SyntheticEvent } from "react";
import { createPortal } from "react-dom";
import type { Problem } from "./api";
import { mayHaveHappened, useChange } from "./change";
import "./forms.css";
import { ProblemMessage, Prose } from "./ui";

/// A button for a change. With a `refusal` (see `useRights`) it is disabled, but keeps the focus and tells the reason.
/// `label` is its name for screen readers, where several buttons have the same text.
export function Action(props: { children: ReactNode; onClick: () => void; refusal?: string | undefined; kind?: "primary" | "danger"; label?: string }) {
  const { refusal } = props;
  const refused = refusal !== undefined;
  return (
    <button
      type="button"
      className={`action ${props.kind === "danger" ? "risky" : (props.kind ?? "")}`}
      aria-label={props.label}
      aria-disabled={refused || undefined}
      title={refusal}
      // A phone shows no title.
      onClick={refused ? () => announce(refusal, "warn") : props.onClick}
    >
      {props.children}
    </button>
  );
}

/// The failure of a change. One that may have been made is not shown as a failure.
export function ChangeProblem({ problem }: { problem: Problem | undefined }) {
  if (problem === undefined) return null;
  if (!mayHaveHappened(problem)) return <ProblemMessage problem={problem} />;
  return (
    <div className="trouble unknown" role="alert">
      <strong>The outcome is unknown.</strong> <Prose text={problem.message} /> The change may have been made; check before you repeat it.
    </div>
  );
}

interface DialogProps {
  title: string;
  /// Text of the button that makes the change, such as "Delete topic".
  action: string;
  /// Makes the change. If it throws, the dialogue stays open and shows the problem; else it closes. A string that it
  /// returns is announced.
  submit: () => Promise<unknown>;
  /// Called after success and on Cancel or Escape. Stop rendering the dialogue, and reload what it may have changed.
  close: () => void;
  /// What will be lost, one sentence for each item. With any, the button is red.
  losses?: ReactNode[];
  /// A text that the user must type first, for the most dangerous steps.
  typed?: string | undefined;
  /// Disables the button, while the form is incomplete or the losses are being counted.
  blocked?: boolean;
  wide?: boolean;
  children?: ReactNode;
}

/// A modal dialogue with a form or a confirmation. It is open while it is rendered.
export function Dialog(props: DialogProps) {
  const element = useRef<HTMLDialogElement>(null);
  const id = useId();
  const [typed, setTyped] = useState("");
  const { run, busy, problem } = useChange();
  const losses = (props.losses ?? []).filter(Boolean);
  useLayoutEffect(() => {
    const [dialog, opener] = [element.current, document.activeElement];
    // An earlier success must not be taken for the outcome of this change.
    withdraw();
    dialog?.showModal();
    // Never the button that makes the change.
    dialog?.querySelector<HTMLElement>("input:enabled, select:enabled, textarea:enabled, .cancel")?.focus();
    return () => {
      dialog?.close();
      // After the rest of this update, which may remove the opener.
      setTimeout(() => document.querySelector("dialog[open]") ?? (opener instanceof HTMLElement && opener.isConnected ? opener : document.getElementById("main"))?.focus());
    };
  }, []);
  useEffect(() => void element.current?.querySelector(".outcome > *")?.scrollIntoView({ block: "nearest" }), [problem]);
  const ready = props.blocked !== true && (props.typed === undefined || typed === props.typed);
  const submit = (event: SyntheticEvent) => {
    event.preventDefault();
    event.stopPropagation();
    if (!ready) return;
    void run(async () => {
      const done = await props.submit();
      if (typeof done === "string") announce(done);
      props.close();
    });
  };
  return createPortal(
    <dialog
      ref={element}
      className={props.wide === true ? "wide" : ""}
      aria-labelledby={`${id}-title`}
      aria-describedby={losses.length > 0 ? `${id}-losses` : undefined}
      onCancel={(event) => (event.preventDefault(), busy || props.close())}
      // Browsers close at the second Escape in any case, but the outcome must be seen.
      onClose={() => (busy ? element.current?.showModal() : props.close())}
      // React passes events on to the component that renders the dialogue, which may be a row of a table.
      onClick={(event) => event.stopPropagation()}
      onKeyDown={(event) => event.stopPropagation()}
    >
      <form onSubmit={submit} aria-busy={busy}>
        <h2 id={`${id}-title`}>{props.title}</h2>
        <div className="dialog-body">
          {props.children}
          <div aria-live="polite" className="losses-place">
            {losses.length > 0 && (
              <ul className="losses" id={`${id}-losses`}>
                {losses.map((loss, index) => <li key={index}>{loss}</li>)}
              </ul>
            )}
          </div>
          {props.typed !== undefined && <TextField label={<>Type <strong>{props.typed}</strong> to confirm</>} value={typed} set={setTyped} />}
          <div className="outcome"><ChangeProblem problem={problem} /></div>
        </div>
        <footer>
          <button type="button" className="cancel" disabled={busy} onClick={props.close}>
            {problem !== undefined && mayHaveHappened(problem) ? "Close" : "Cancel"}
          </button>
          <button type="submit" className={losses.length > 0 || props.typed !== undefined ? "danger" : "primary"} disabled={!ready} aria-disabled={busy || undefined}>
            {busy ? "Working…" : props.action}
          </button>
        </footer>
      </form>
    </dialog>,
    document.body,
  );
}

interface FieldProps<T> {
  label: ReactNode;
  value: T;
  set: (value: T) => void;
  hint?: ReactNode;
  /// Why the value is invalid. It replaces the hint.
  error?: string | undefined;
}

type Described = { id: string; "aria-describedby": string; "aria-invalid": true | undefined };

function Labelled(props: Pick<FieldProps<unknown>, "label" | "hint" | "error"> & { control: (described: Described) => ReactNode }) {
  const id = useId();
  return (
    <div className="form-field">
      <label htmlFor={id}>{props.label}</label>
      {props.control({ id, "aria-describedby": `${id}-hint`, "aria-invalid": props.error === undefined ? undefined : true })}
      <small id={`${id}-hint`} className={props.error === undefined ? "" : "wrong"} aria-live="polite">{props.error ?? props.hint}</small>
    </div>
  );
}

/// A line of text. Other properties, such as `type`, `required` and `placeholder`, go to the input element.
export function TextField({ label, value, set, hint, error, ...input }: FieldProps<string> & Omit<InputHTMLAttributes<HTMLInputElement>, "value">) {
  const control = (described: Described) => (
    <input autoComplete="off" autoCapitalize="none" spellCheck={false} {...input} {...described} value={value} onChange={(event) => set(event.target.value)} />
  );
  return <Labelled label={label} hint={hint} error={error} control={control} />;
}

export function TextArea({ value, set, rows = 6, placeholder, ...rest }: FieldProps<string> & { rows?: number; placeholder?: string }) {
  const control = (described: Described) => (
    <textarea autoCapitalize="none" spellCheck={false} rows={rows} placeholder={placeholder} {...described} value={value} onChange={(event) => set(event.target.value)} />
  );
  return <Labelled {...rest} control={control} />;
}

/// A choice among `options`, each a value and its text.
export function SelectField<T extends string>({ value, set, options, ...rest }: FieldProps<T> & { options: [T, string][] }) {
  const control = (described: Described) => (
    <select {...described} value={value} onChange={(event) => set(event.target.value as T)}>
      {options.map(([option, text]) => <option key={option} value={option}>{text}</option>)}
    </select>
  );
  return <Labelled {...rest} control={control} />;
}

export function CheckField(props: { label: ReactNode; value: boolean; set: (value: boolean) => void }) {
  return (
    <label className="check">
      <input type="checkbox" checked={props.value} onChange={(event) => props.set(event.target.checked)} />
      {props.label}
    </label>
  );
}

/// Fields side by side, as far as there is room.
export function FieldRow({ children }: { children: ReactNode }) {
  return <div className="field-row">{children}</div>;
}

const ANNOUNCE_MS = 8_000;
let announcement: { text: string; tone: "good" | "warn"; serial: number } | undefined;
let serial = 0;
let announced = () => {};

/// Shows a short message for some seconds, also after a change of the page, and has screen readers read it.
export function announce(text: string, tone: "good" | "warn" = "good") {
  const own = (announcement = { text, tone, serial: (serial += 1) });
  announced();
  setTimeout(() => announcement === own && withdraw(), ANNOUNCE_MS);
}

function withdraw() {
  announcement = undefined;
  announced();
}

/// The place of announcements. The page has one.
export function Announcements() {
  const now = useSyncExternalStore((listener) => ((announced = listener), () => {}), () => announcement);
  return (
    <div className="announcements" aria-live="polite">
      {now !== undefined && <p key={now.serial} className={now.tone}>{now.text}</p>}
    </div>
  );
}
