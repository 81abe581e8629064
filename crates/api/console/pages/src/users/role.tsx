// One role with its permissions, and the dialogs that change roles.

import { useState } from "preact/hooks";
import { etcd } from "../api/client";
import { fromDisplay } from "../bytes";
import { type Load, useLoad } from "../hooks";
import { navigate } from "../router";
import {
  Badge,
  Confirm,
  Empty,
  Loaded,
  Notice,
  operands,
  Panel,
  SelectField,
  Table,
  TextField,
} from "../ui";
import { ChangeButton } from "./change";
import {
  ACCESS_NAMES,
  type Access,
  describe,
  type Keys,
  keyArguments,
  keysOf,
  type Permission,
  rangeOf,
} from "./permission";

const ROOT = "all keys, users and members";

export function Role({ role, onDeleted }: { role: string; onDeleted: () => void }) {
  const permissions = usePermissions(role);
  const revoke = (permission: Permission) => {
    const { key, range_end } = permission;
    const keys = keysOf(permission);
    return (
      <ChangeButton text="Revoke" subject={describe(keys)}>
        {(close) => (
          <Confirm
            title={`Revoke a permission from ${role}`}
            verb="Revoke"
            danger
            args={["role", "revoke-permission", ...keyArguments(keys, role)]}
            action={() =>
              etcd("auth/role/revoke", { role, key, range_end }).then(permissions.reload)
            }
            onClose={close}
          >
            <p class="mono">{describe(keys)}</p>
          </Confirm>
        )}
      </ChangeButton>
    );
  };
  const actions = (
    <>
      {role !== "root" && (
        <ChangeButton text="Grant permission">
          {(close) => <GrantPermission role={role} onDone={permissions.reload} onClose={close} />}
        </ChangeButton>
      )}
      <ChangeButton text="Delete role">
        {(close) => (
          <Confirm
            title={`Delete the role ${role}`}
            verb="Delete"
            danger
            args={["role", "delete", ...operands(role)]}
            action={() => etcd("auth/role/delete", { role }).then(onDeleted)}
            onClose={close}
          >
            <p>All users lose this role and its permissions.</p>
          </Confirm>
        )}
      </ChangeButton>
    </>
  );
  return (
    <Panel title={`Role ${role}`} actions={actions}>
      {role === "root" ? (
        <Empty>This role has access to {ROOT}.</Empty>
      ) : (
        <Loaded load={permissions}>
          {(permissions) => (
            <Table
              label="Permissions of the role"
              empty="This role has no permission."
              rows={permissions}
              rowKey={({ key, range_end }) => `${key} ${range_end}`}
              columns={[
                { title: "Keys", cell: (row) => <code class="wrap">{describe(keysOf(row))}</code> },
                { title: "Access", cell: (row) => <AccessBadge permission={row} /> },
                { title: "Actions", right: true, cell: revoke },
              ]}
            />
          )}
        </Loaded>
      )}
    </Panel>
  );
}

/** The permissions of a role, for a cell of a table. */
export function RoleSummary({ role }: { role: string }) {
  const { data, error } = usePermissions(role);
  if (role === "root") return <span>{ROOT}</span>;
  if (!data?.length) return <span class="muted">{error?.message ?? (data ? "none" : "…")}</span>;
  return (
    <div class="permissions">
      {data.map((permission) => (
        <div key={`${permission.key} ${permission.range_end}`}>
          <code class="wrap">{describe(keysOf(permission))}</code>{" "}
          <AccessBadge permission={permission} />
        </div>
      ))}
    </div>
  );
}

export function AddRole(props: { onDone: () => void; onClose: () => void }) {
  const [name, setName] = useState("");
  const add = async () => {
    await etcd("auth/role/add", { name });
    props.onDone();
    navigate("users", { role: name });
  };
  return (
    <Confirm
      title="Add a role"
      verb="Add"
      disabled={name === ""}
      args={["role", "add", ...operands(name)]}
      action={add}
      onClose={props.onClose}
    >
      <TextField label="Name" value={name} onChange={setName} />
    </Confirm>
  );
}

function GrantPermission(props: { role: string; onDone: () => void; onClose: () => void }) {
  const [permType, setAccess] = useState<Access>("READ");
  const [kind, setKind] = useState<Keys["kind"]>("prefix");
  const [key, setKey] = useState("");
  const [end, setEnd] = useState("");
  const keys = { kind, key: fromDisplay(key), end: fromDisplay(end) };
  const isAllKeys = kind === "prefix" && key === "";
  const request = { name: props.role, perm: { permType, ...rangeOf(keys) } };
  return (
    <Confirm
      title={`Grant a permission to ${props.role}`}
      verb="Grant"
      danger={isAllKeys}
      disabled={(kind !== "prefix" && key === "") || (kind === "range" && end === "")}
      args={["role", "grant-permission", ...keyArguments(keys, props.role, permType.toLowerCase())]}
      action={() => etcd("auth/role/grant", request).then(props.onDone)}
      onClose={props.onClose}
    >
      <SelectField
        label="Access"
        value={permType}
        options={Object.entries(ACCESS_NAMES) as [Access, string][]}
        onChange={setAccess}
      />
      <SelectField<Keys["kind"]>
        label="Keys"
        value={kind}
        options={[
          ["prefix", "all keys with a prefix"],
          ["key", "one key"],
          ["range", "a range of keys"],
          ["from-key", "a key and all keys after it"],
        ]}
        onChange={setKind}
      />
      <TextField label={kind === "prefix" ? "Prefix" : "Key"} value={key} onChange={setKey} />
      {kind === "range" && (
        <TextField label="End" hint="The range excludes this key." value={end} onChange={setEnd} />
      )}
      {isAllKeys && <Notice tone="warning">The empty prefix includes all keys.</Notice>}
    </Confirm>
  );
}

function AccessBadge({ permission: { permType = "READ" } }: { permission: Permission }) {
  return <Badge tone={permType === "READ" ? "neutral" : "accent"}>{ACCESS_NAMES[permType]}</Badge>;
}

function usePermissions(role: string): Load<Permission[]> {
  return useLoad(
    async (signal) =>
      (await etcd<{ perm?: Permission[] }>("auth/role/get", { role }, signal)).perm ?? [],
    [role],
  );
}
