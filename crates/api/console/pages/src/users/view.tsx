import "./users.css";
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { etcd } from "../api/client";
import { useLoad } from "../hooks";
import { href, replace, useRoute } from "../router";
import { useInfo } from "../session";
import { Badge, Confirm, Empty, formatCount, Loaded, Notice, Panel } from "../ui";
import { ChangeButton } from "./change";
import { AddRole, Role } from "./role";
import { AddUser, User } from "./user";

/** A list with more names has a filter. This many fit into its box without scrolling. */
const UNFILTERED_MAX = 10;

export function UsersView() {
  const { params } = useRoute();
  const names = useLoad(loadNames, []);
  const deleted = () => {
    names.reload();
    replace("users");
  };
  const role = params.get("role") ?? undefined;
  const user = params.get("user") ?? undefined;
  return (
    <div class="stack">
      <Loaded load={names}>
        {({ users, roles }) => (
          <div class="users">
            <div class="stack">
              <Names title="Users" param="user" names={users} selected={user}>
                {(close) => <AddUser onDone={names.reload} onClose={close} />}
              </Names>
              <Names title="Roles" param="role" names={roles} selected={role}>
                {(close) => <AddRole onDone={names.reload} onClose={close} />}
              </Names>
            </div>
            <div class="stack">
              {user !== undefined && (
                <User key={`user ${user}`} name={user} roles={roles} onDeleted={deleted} />
              )}
              {role !== undefined && <Role key={`role ${role}`} role={role} onDeleted={deleted} />}
              <Authentication />
            </div>
          </div>
        )}
      </Loaded>
    </div>
  );
}

async function loadNames(signal: AbortSignal) {
  const [{ users = [] }, { roles = [] }] = await Promise.all([
    etcd<{ users?: string[] }>("auth/user/list", {}, signal),
    etcd<{ roles?: string[] }>("auth/role/list", {}, signal),
  ]);
  return { users, roles };
}

function Names(props: {
  title: string;
  param: "user" | "role";
  names: string[];
  selected: string | undefined;
  /** The dialog that adds one. */
  children: (close: () => void) => ComponentChildren;
}) {
  const [filter, setFilter] = useState("");
  const shown = props.names.filter((name) => name.includes(filter));
  return (
    <Panel
      title={
        <>
          {props.title} <span class="muted">{formatCount(props.names.length)}</span>
        </>
      }
      actions={<ChangeButton text={`Add ${props.param}`}>{props.children}</ChangeButton>}
    >
      <div class="user-names">
        {(props.names.length > UNFILTERED_MAX || filter !== "") && (
          <input
            type="search"
            placeholder="Filter"
            aria-label={`Filter ${props.param}s`}
            onInput={(event) => setFilter(event.currentTarget.value)}
          />
        )}
        {shown.length === 0 && <Empty>No {props.param}s.</Empty>}
        {shown.map((name) => (
          <a
            key={name}
            class="clip"
            href={href("users", { [props.param]: name })}
            aria-current={name === props.selected}
          >
            {name}
          </a>
        ))}
      </div>
    </Panel>
  );
}

function Authentication() {
  const { auth_enabled: enabled } = useInfo();
  const verb = enabled ? "Disable" : "Enable";
  const command = verb.toLowerCase();
  const button = (
    // If another client makes the change, the open dialog closes instead of offering the opposite.
    <ChangeButton key={verb} text={verb} subject="authentication">
      {(close) => (
        <Confirm
          title={`${verb} authentication`}
          verb={verb}
          danger
          args={["auth", command]}
          action={() => etcd(`auth/${command}`, {})}
          onClose={close}
        >
          <p>
            {enabled
              ? "Every client that can connect will have all permissions."
              : "Clients without a login will lose their access, and so will this page."}
          </p>
          {!enabled && (
            <Notice tone="warning">
              Only a user with the role root can disable it again. Make sure that you have the
              password or the client certificate of such a user.
            </Notice>
          )}
        </Confirm>
      )}
    </ChangeButton>
  );
  return (
    <Panel title="Authentication" actions={button}>
      <p class="padded">
        <Badge tone={enabled ? "good" : "warning"}>{enabled ? "on" : "off"}</Badge>{" "}
        {enabled
          ? "Each client has the permissions of its user's roles."
          : "Users and roles have no effect. To enable it, add the user root with the role root."}
      </p>
    </Panel>
  );
}
