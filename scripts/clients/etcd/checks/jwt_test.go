package checks

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quartet/testkit/expect"
)

// jwtFlag returns the flag for tokens that expire 3 seconds after the login.
func jwtFlag(t *testing.T) string {
	key := filepath.Join(t.TempDir(), "key")
	Check(t, os.WriteFile(key, []byte(rand.Text()), 0o600))
	return "--auth-token=jwt,sign-method=HS256,ttl=3s,priv-key=" + key
}

// awaitTokenExpiry logs in, and uses the token on every endpoint until that endpoint rejects it.
// A token whose lifetime is extended by use would never expire.
func awaitTokenExpiry(t *testing.T, endpoints []string) {
	ctx := TestContext(t)
	var clients []*clientv3.Client
	// A slow machine may need more than one TTL to reach all endpoints.
	Eventually(t, func() error {
		login, err := connect(t, endpoints[0]).Authenticate(ctx, "root", "secret")
		if err != nil {
			return err
		}
		clients = nil
		for _, endpoint := range endpoints {
			client := connectWith(t, clientv3.Config{Endpoints: []string{endpoint}, Token: login.Token})
			if _, err := client.Put(ctx, "used", endpoint); err != nil {
				return err
			}
			clients = append(clients, client)
		}
		return nil
	})
	for _, client := range clients {
		Eventually(t, func() error {
			_, readErr := client.Get(ctx, "used")
			_, writeErr := client.Put(ctx, "used", "again")
			if errors.Is(readErr, rpctypes.ErrInvalidAuthToken) && errors.Is(writeErr, rpctypes.ErrInvalidAuthToken) {
				return nil
			}
			return fmt.Errorf("the token has not expired: read: %v, write: %v", readErr, writeErr)
		})
	}
}

func TestClientv3AuthenticatesAgainAfterJWTExpiry(t *testing.T) {
	cluster := startCluster(t, 3, jwtFlag(t))
	ctx := TestContext(t)
	leader := Must(cluster.Leader())(t)
	enableAuthentication(ctx, t, connect(t, cluster.Endpoints()...))
	var followers []string
	for _, member := range cluster.Members {
		if member != leader {
			followers = append(followers, member.ClientURL)
		}
	}
	client := connectWith(t, clientv3.Config{Endpoints: followers, Username: "root", Password: "secret"})
	events := client.Watch(ctx, "watched", clientv3.WithCreatedNotify())
	Equal(t, "watch created", Receive(t, events).Created, true)
	lease := Must(client.Grant(ctx, 15))(t).ID
	renewals := Must(client.KeepAlive(ctx, lease))(t)
	Receive(t, renewals)

	// The client's token is older, so it has expired too.
	awaitTokenExpiry(t, cluster.Endpoints())
	Must(client.Put(ctx, "watched", "1"))(t)
	Equal(t, "event", string(Receive(t, events).Events[0].Kv.Value), "1")
	Equal(t, "renewed lease", Receive(t, renewals).ID, lease)

	Check(t, leader.Process().Signal(syscall.SIGSTOP))
	defer leader.Process().Signal(syscall.SIGCONT)
	Eventually(t, func() error { return ErrorOf(client.Put(ctx, "watched", "2")) })
	awaitTokenExpiry(t, followers)
	Equal(t, "value", string(Must(client.Get(ctx, "watched"))(t).Kvs[0].Value), "2")
}
