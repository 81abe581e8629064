import { useEffect, useRef, useState } from "preact/hooks";
import { logIn, loginName } from "../api/client";
import { useAction } from "../hooks";
import { Button, Failure, Notice, TextField } from "../ui";

export function Login(props: { source: string; onLogin: () => void }) {
  const [name, setName] = useState(loginName() ?? "");
  const [password, setPassword] = useState("");
  const { busy, error, run } = useAction();
  const form = useRef<HTMLFormElement>(null);
  useEffect(() => form.current?.querySelector("input")?.focus(), []);
  const submit = (event: Event) => {
    event.preventDefault();
    if (!busy) run(() => logIn(name, password).then(props.onLogin));
  };
  return (
    <form ref={form} class="stack" onSubmit={submit}>
      <p class="muted wrap">Log in to {props.source}.</p>
      {!isSecureContext && (
        <Notice tone="warning">
          This connection has no TLS, so the password is not encrypted.
        </Notice>
      )}
      <TextField label="User" autocomplete="username" value={name} onChange={setName} />
      <TextField
        label="Password"
        type="password"
        autocomplete="current-password"
        value={password}
        onChange={setPassword}
      />
      <Failure error={error} />
      <Button type="submit" kind="primary" disabled={name === ""} aria-busy={busy}>
        Log in
      </Button>
    </form>
  );
}
