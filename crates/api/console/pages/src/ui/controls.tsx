// Small building blocks of all views.

import type { ComponentChildren, ComponentProps } from "preact";
import { useId } from "preact/hooks";

/** The meaning of a color. */
export type Tone = "neutral" | "accent" | "good" | "warning" | "danger";

type ButtonProps = ComponentProps<"button"> & {
  kind?: "plain" | "primary" | "danger" | "quiet";
  small?: boolean;
};

export function Button({ kind = "plain", small, ...rest }: ButtonProps) {
  return <button type="button" class={`button ${kind}${small ? " small" : ""}`} {...rest} />;
}

export function Badge(props: { tone?: Tone; title?: string; children: ComponentChildren }) {
  return (
    <span class={`badge ${props.tone ?? "neutral"}`} title={props.title}>
      {props.children}
    </span>
  );
}

export function Notice(props: { tone?: Tone; children: ComponentChildren }) {
  const tone = props.tone ?? "neutral";
  return (
    <div class={`notice ${tone}`} role={tone === "danger" ? "alert" : "status"}>
      {props.children}
    </div>
  );
}

/** Stands in the place of a list without items. */
export function Empty(props: { children: ComponentChildren }) {
  return <p class="empty">{props.children}</p>;
}

/** A box with a heading. Its content has no padding, unless it has the class `padded`. */
export function Panel(props: {
  title: ComponentChildren;
  actions?: ComponentChildren;
  children: ComponentChildren;
}) {
  const id = useId();
  return (
    <section class="panel" aria-labelledby={id}>
      <header>
        <h2 id={id}>{props.title}</h2>
        <div class="row">{props.actions}</div>
      </header>
      {props.children}
    </section>
  );
}

/** An input with its label. */
export function Field(props: {
  label: string;
  hint?: ComponentChildren;
  children: ComponentChildren;
}) {
  return (
    <div class="field">
      {/* biome-ignore lint/a11y/noLabelWithoutControl: the child is the control */}
      <label>
        <span>{props.label}</span>
        {props.children}
      </label>
      {props.hint && <small class="muted">{props.hint}</small>}
    </div>
  );
}

export function TextField(props: {
  label: string;
  value: string;
  onChange: (value: string) => void;
  hint?: ComponentChildren;
  placeholder?: string;
  type?: "text" | "password";
  autocomplete?: string;
}) {
  return (
    <Field label={props.label} hint={props.hint}>
      <input
        {...(props.type === "password" ? { type: "password" } : { type: "text" })}
        value={props.value}
        placeholder={props.placeholder}
        autocomplete={props.autocomplete ?? "off"}
        autocapitalize="off"
        spellcheck={false}
        onInput={(event) => props.onChange(event.currentTarget.value)}
      />
    </Field>
  );
}

/** A list of choices, each with its value and its text. */
export function SelectField<T extends string>(props: {
  label: string;
  value: T;
  options: readonly (readonly [T, string])[];
  onChange: (value: T) => void;
}) {
  return (
    <Field label={props.label}>
      <select
        value={props.value}
        onChange={(event) => props.onChange(event.currentTarget.value as T)}
      >
        {props.options.map(([value, text]) => (
          <option key={value} value={value}>
            {text}
          </option>
        ))}
      </select>
    </Field>
  );
}

export function Checkbox(props: {
  label: string;
  checked: boolean;
  onChange: (checked: boolean) => void;
}) {
  return (
    <label class="checkbox">
      <input
        type="checkbox"
        checked={props.checked}
        onChange={(event) => props.onChange(event.currentTarget.checked)}
      />
      {props.label}
    </label>
  );
}

/** Links to the variants of a view. */
export function Tabs(props: {
  label: string;
  tabs: readonly { text: string; href: string; current: boolean }[];
}) {
  return (
    <nav class="tabs" aria-label={props.label}>
      {props.tabs.map((tab) => (
        <a key={tab.text} href={tab.href} aria-current={tab.current ? "true" : undefined}>
          {tab.text}
        </a>
      ))}
    </nav>
  );
}
