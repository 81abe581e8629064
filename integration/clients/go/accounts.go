package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// tryAccounts creates users and roles, and sends the same requests as each user before the leader is
// killed, while it is down, and after it is back. It reports each answer as covered, so that the
// tests can compare the answers of different servers.
func tryAccounts() {
	ctx := context.Background()
	anonymous := connect()
	defer anonymous.Close()
	createAccounts(ctx, anonymous)
	_, err := connectAs("alice", "wrong")
	answer("connect with a wrong password")(nil, err)
	clients := []struct {
		name string
		*clientv3.Client
	}{{"no user", anonymous}, {"guest", signIn("guest")}, {"alice", signIn("alice")}, {"root", signIn("root")}}
	root := clients[len(clients)-1].Client
	sendAll := func(phase string) {
		for _, client := range clients {
			sendRequests(ctx, client.Client, phase+", "+client.name)
		}
	}
	sendAll("before")
	leader := leaderOf(ctx, root)
	fault("kill-leader")
	awaitOtherLeader(ctx, root, leader)
	sendAll("during")
	fault("heal")
	sendAll("after")

	answer("alice loses her role")(root.UserRevokeRole(ctx, "alice", "owner"))
	answer("alice reads her key")(clients[2].Get(ctx, "alice/key"))
	answer("alice gets a new password")(root.UserChangePassword(ctx, "alice", "new"))
	answer("alice reads her key")(clients[2].Get(ctx, "alice/key"))
	answer("root deletes the role")(root.RoleDelete(ctx, "owner"))
	answer("root deletes root")(root.UserDelete(ctx, "root"))
	answer("status")(root.AuthStatus(ctx))
	answer("disable")(root.AuthDisable(ctx))
	answer("anonymous reads her key")(anonymous.Get(ctx, "alice/key"))
}

func createAccounts(ctx context.Context, client *clientv3.Client) {
	answer("enable without root")(client.AuthEnable(ctx))
	for _, name := range []string{"root", "alice", "guest", "guest", ""} {
		answer("add the user " + name)(client.UserAdd(ctx, name, name))
	}
	answer("add a user without a password")(client.UserAddWithOptions(ctx, "certified", "",
		&clientv3.UserAddOptions{NoPassword: true}))
	answer("add a role")(client.RoleAdd(ctx, "owner"))
	answer("grant a prefix")(client.RoleGrantPermission(ctx, "owner", "alice/", clientv3.GetPrefixRangeEnd("alice/"),
		clientv3.PermissionType(clientv3.PermReadWrite)))
	answer("grant a key")(client.RoleGrantPermission(ctx, "owner", "shared", "", clientv3.PermissionType(clientv3.PermRead)))
	answer("revoke an unknown permission")(client.RoleRevokePermission(ctx, "owner", "unknown", ""))
	answer("show the role")(client.RoleGet(ctx, "owner"))
	answer("give alice the role")(client.UserGrantRole(ctx, "alice", "owner"))
	answer("give alice an unknown role")(client.UserGrantRole(ctx, "alice", "unknown"))
	answer("give root its role")(client.UserGrantRole(ctx, "root", "root"))
	answer("show alice")(client.UserGet(ctx, "alice"))
	answer("list the users")(client.UserList(ctx))
	answer("list the roles")(client.RoleList(ctx))
	answer("enable")(client.AuthEnable(ctx))
}

// sendRequests sends requests for keys that alice may and may not use.
func sendRequests(ctx context.Context, client *clientv3.Client, who string) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for _, key := range []string{"alice/key", "shared", "other"} {
		answer(who + " puts " + key)(client.Put(ctx, key, "value"))
		answer(who + " gets " + key)(client.Get(ctx, key))
	}
	answer(who + " gets a prefix")(client.Get(ctx, "alice/", clientv3.WithPrefix(), clientv3.WithCountOnly()))
	answer(who + " sends a transaction")(client.Txn(ctx).If(clientv3.Compare(clientv3.Version("shared"), ">", 0)).
		Then(clientv3.OpGet("shared")).Else(clientv3.OpPut("other", "value")).Commit())
	answer(who + " lists the users")(client.UserList(ctx))
	answer(who + " shows alice")(client.UserGet(ctx, "alice"))
	answer(who + " shows the role")(client.RoleGet(ctx, "owner"))
	for _, key := range []string{"alice/key", "other"} {
		answer(who+" watches "+key)(nil, watch(ctx, client, key))
	}
	session, err := concurrency.NewSession(client, concurrency.WithTTL(3600))
	if err != nil {
		answer(who+" starts a session")(nil, err)
		return
	}
	for _, name := range []string{"alice/lock", "other/lock"} {
		mutex := concurrency.NewMutex(session, name)
		answer(who+" locks "+name)(nil, mutex.Lock(ctx))
		answer(who+" unlocks "+name)(nil, mutex.Unlock(ctx))
		election := concurrency.NewElection(session, name)
		answer(who+" is elected for "+name)(nil, election.Campaign(ctx, who))
		leader, err := election.Leader(ctx)
		answer(who+" sees the leader of "+name)(leader, err)
		answer(who+" resigns from "+name)(nil, election.Resign(ctx))
	}
	answer(who+" ends the session")(nil, session.Close())
}

// watch creates a watch and ends it. Returns the error of the server.
func watch(ctx context.Context, client *clientv3.Client, key string) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	var err error
	eventually("a watch", func() error {
		response := receive("its creation", client.Watch(ctx, key, clientv3.WithCreatedNotify()))
		err = response.Err()
		// The client gets a new token for each stream. A member of etcd that is behind may not know
		// it yet, and rejects it.
		if err != nil && strings.Contains(err.Error(), "invalid auth token") {
			return err
		}
		return nil
	})
	return err
}

// answer returns a function that reports an answer to this request.
func answer(request string) func(any, error) {
	return func(response any, err error) {
		if err != nil {
			response = err
		}
		covered(fmt.Sprintf("%s: %v", request, contents(response)))
	}
}

// contents returns the part of a response that does not depend on the server.
func contents(response any) any {
	switch response := response.(type) {
	case error:
		return response
	case *clientv3.GetResponse:
		values := []string{fmt.Sprint(response.Count)}
		for _, kv := range response.Kvs {
			values = append(values, string(kv.Value))
		}
		return values
	case *clientv3.TxnResponse:
		return response.Succeeded
	case *clientv3.AuthUserGetResponse:
		return response.Roles
	case *clientv3.AuthUserListResponse:
		return response.Users
	case *clientv3.AuthRoleListResponse:
		return response.Roles
	case *clientv3.AuthRoleGetResponse:
		var permissions []string
		for _, one := range response.Perm {
			permissions = append(permissions, fmt.Sprintf("%s %q %q", one.PermType, one.Key, one.RangeEnd))
		}
		return permissions
	case *clientv3.AuthStatusResponse:
		return fmt.Sprint(response.Enabled, response.AuthRevision)
	default:
		return "done"
	}
}

func signIn(user string) *clientv3.Client {
	client, err := connectAs(user, user)
	must(err)
	return client
}

func leaderOf(ctx context.Context, client *clientv3.Client) uint64 {
	status, err := client.Status(ctx, client.Endpoints()[0])
	must(err)
	return status.Leader
}

// awaitOtherLeader waits until all members that answer report a leader other than this one. Until
// then, requests would fail or not depending on timing.
func awaitOtherLeader(ctx context.Context, client *clientv3.Client, former uint64) {
	for _, endpoint := range client.Endpoints() {
		eventually("another leader", func() error {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			status, err := client.Status(ctx, endpoint)
			if err == nil && (status.Leader == former || status.Leader == 0) {
				return fmt.Errorf("the leader is %x", status.Leader)
			}
			return nil
		})
	}
}
