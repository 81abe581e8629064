// One user with its roles, and the dialogs that change users.

import { useState } from "preact/hooks";
import { etcd } from "../api/client";
import { useLoad } from "../hooks";
import { href, navigate } from "../router";
import { useInfo } from "../session";
import {
  Checkbox,
  Confirm,
  Loaded,
  Notice,
  operands,
  Panel,
  SelectField,
  Table,
  TextField,
} from "../ui";
import { ChangeButton } from "./change";
import { RoleSummary } from "./role";

export function User(props: { name: string; roles: string[]; onDeleted: () => void }) {
  const { name } = props;
  const ownUser = useInfo().user === name && (
    <Notice tone="warning">This is your own user. You can lose your access to this page.</Notice>
  );
  const granted = useLoad(
    async (signal) =>
      (await etcd<{ roles?: string[] }>("auth/user/get", { name }, signal)).roles ?? [],
    [name],
  );
  // The role `root` can be granted even if it was never added.
  const others = [...new Set([...props.roles, "root"])].filter(
    (role) => !granted.data?.includes(role),
  );
  const revoke = (role: string) => (
    <ChangeButton text="Revoke" subject={role}>
      {(close) => (
        <Confirm
          title={`Revoke the role ${role} from ${name}`}
          verb="Revoke"
          danger
          args={["user", "revoke-role", ...operands(name, role)]}
          action={() => etcd("auth/user/revoke", { name, role }).then(granted.reload)}
          onClose={close}
        >
          {ownUser}
        </Confirm>
      )}
    </ChangeButton>
  );
  const actions = (
    <>
      <ChangeButton text="Grant role">
        {(close) => (
          <GrantRole user={name} roles={others} onDone={granted.reload} onClose={close} />
        )}
      </ChangeButton>
      <ChangeButton text="Change password">
        {(close) => <ChangePassword name={name} onClose={close} />}
      </ChangeButton>
      <ChangeButton text="Delete user">
        {(close) => (
          <Confirm
            title={`Delete the user ${name}`}
            verb="Delete"
            danger
            args={["user", "delete", ...operands(name)]}
            action={() => etcd("auth/user/delete", { name }).then(props.onDeleted)}
            onClose={close}
          >
            <p>Clients of this user lose their access at once. No key is deleted.</p>
            {ownUser}
          </Confirm>
        )}
      </ChangeButton>
    </>
  );
  return (
    <Panel title={`User ${name}`} actions={actions}>
      <Loaded load={granted}>
        {(roles) => (
          <Table
            label="Roles of the user"
            empty="This user has no role, and can access no key."
            rows={roles}
            rowKey={(role) => role}
            columns={[
              { title: "Role", cell: (role) => <a href={href("users", { role })}>{role}</a> },
              { title: "Permissions", cell: (role) => <RoleSummary role={role} /> },
              { title: "Actions", right: true, cell: revoke },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}

export function AddUser(props: { onDone: () => void; onClose: () => void }) {
  const [name, setName] = useState("");
  const [noPassword, setNoPassword] = useState(false);
  const { password, fields } = useNewPassword();
  const add = async () => {
    const login = noPassword ? { options: { no_password: true } } : { password };
    await etcd("auth/user/add", { name, ...login });
    props.onDone();
    navigate("users", { user: name });
  };
  return (
    <Confirm
      title="Add a user"
      verb="Add"
      disabled={name === "" || (!noPassword && password === undefined)}
      args={["user", "add", noPassword && "--no-password", ...operands(name)]}
      action={add}
      onClose={props.onClose}
    >
      <TextField label="Name" value={name} onChange={setName} />
      {!noPassword && fields}
      <Checkbox
        label="No password: the user has a client certificate"
        checked={noPassword}
        onChange={setNoPassword}
      />
    </Confirm>
  );
}

function ChangePassword({ name, onClose }: { name: string; onClose: () => void }) {
  const { password, fields } = useNewPassword();
  return (
    <Confirm
      title={`Change the password of ${name}`}
      verb="Change"
      disabled={password === undefined}
      args={["user", "passwd", ...operands(name)]}
      action={() => etcd("auth/user/changepw", { name, password })}
      onClose={onClose}
    >
      {fields}
      <p>Clients of this user have to log in again, with the new password.</p>
    </Confirm>
  );
}

function GrantRole(props: {
  user: string;
  roles: string[];
  onDone: () => void;
  onClose: () => void;
}) {
  const { user } = props;
  const [role, setRole] = useState("");
  return (
    <Confirm
      title={`Grant a role to ${user}`}
      verb="Grant"
      disabled={role === ""}
      args={["user", "grant-role", ...operands(user, role)]}
      action={() => etcd("auth/user/grant", { user, role }).then(props.onDone)}
      onClose={props.onClose}
    >
      <SelectField
        label="Role"
        value={role}
        options={[["", "Choose…"], ...props.roles.map((role) => [role, role] as const)]}
        onChange={setRole}
      />
    </Confirm>
  );
}

/** Two inputs, and the password if it is the same in both. */
function useNewPassword() {
  const [first, setFirst] = useState("");
  const [second, setSecond] = useState("");
  const input = { type: "password", autocomplete: "new-password" } as const;
  const hint = !first.startsWith(second) && "The passwords differ.";
  const fields = (
    <>
      <TextField {...input} label="Password" value={first} onChange={setFirst} />
      <TextField {...input} label="Repeat it" hint={hint} value={second} onChange={setSecond} />
    </>
  );
  return { password: first !== "" && first === second ? first : undefined, fields };
}
