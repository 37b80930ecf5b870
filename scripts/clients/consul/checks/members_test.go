package checks

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/consul/api"

	"quartet/consulclients/harness"
	. "quartet/testkit/expect"
)

const oneAgent = "each Consul server is an agent of its own"

func TestGoMembersActAsOneAgent(t *testing.T) {
	skipAgainstConsul(t, oneAgent)
	t.Parallel()
	cluster := startCluster(t, harness.Options{Size: 3, Settings: []string{stableLeader}})
	client := func(index int) *api.Client { return cluster.Members[index%3].Client("") }
	for index := range 3 {
		service := fmt.Sprint("web-", index)
		register(t, client(index), instance(service, service, 80))
		_, before, err := client(index+1).Health().Service(service, "", true, nil)
		Check(t, err)
		// Every member must understand the index of another one.
		changed := inBackground(func() ([]*api.ServiceEntry, error) {
			return result(client(index+2).Health().Service(service, "", true, &api.QueryOptions{WaitIndex: before.LastIndex}))
		})
		setStatus(t, client(index+1), service, api.HealthCritical)
		Equal(t, "result of the blocking query", instanceIDs(changed(t)), "")

		session := createSession(t, client(index), api.SessionEntry{TTL: longTTL})
		Equal(t, "renewed", value(client(index+1).Session().Renew(session, nil))(t).ID, session)
	}
}

func TestGoChecksContinueAfterFailoverAndRestart(t *testing.T) {
	skipAgainstConsul(t, oneAgent)
	SkipIfShort(t)
	t.Parallel()
	cluster := startCluster(t, harness.Options{Size: 3})
	var status atomic.Int32
	status.Store(http.StatusOK)
	server := httptest.NewServer(http.HandlerFunc(func(writer http.ResponseWriter, _ *http.Request) {
		writer.WriteHeader(int(status.Load()))
	}))
	defer server.Close()
	leader := Must(cluster.Leader())(t)
	client := cluster.Others(leader)[0].Client("")
	registerProbed(t, client, "probed", api.AgentServiceCheck{HTTP: server.URL})
	awaitCheck(t, client, "probed", api.HealthPassing, "200")
	silent := instance("silent", "silent", 80)
	silent.Check.TTL = "5s"
	register(t, client, silent, instance("web", "web-1", 80))
	session := createSession(t, client, api.SessionEntry{TTL: longTTL})
	Equal(t, "free key", Must(acquire(client, "lock", session))(t), true)
	held := get(t, client, "lock")

	leader.Process().Kill()
	status.Store(http.StatusServiceUnavailable)
	awaitCheck(t, client, "probed", api.HealthCritical, "503")
	awaitCheck(t, client, "silent", api.HealthCritical, "TTL expired")

	cluster.Stop()
	status.Store(http.StatusOK)
	for _, member := range cluster.Members {
		Check(t, member.Start())
	}
	Check(t, cluster.AwaitReady())
	awaitCheck(t, client, "probed", api.HealthPassing, "200")
	Equal(t, "passing after the restart", passing(t, client, "web")+passing(t, client, "silent"), "web-1")
	Equal(t, "lock after the restart", get(t, client, "lock"), held)
}
