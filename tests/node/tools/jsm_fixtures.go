// The fixtures that jsm.go's tests call, on stand-ins. They replace those that start a service with embedded servers.
package standin

import (
	"fmt"
	"net/url"
	"os"
	"testing"
	"time"

	"github.com/nats-io/jsm.go"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
)

type standIns struct{ Servers []*standIn }

func (*standIns) StopServer(_ testing.TB, s *standIn) { s.Shutdown() }

func withJSServer(t testing.TB, test func(testing.TB, *nats.Conn, *jsm.Manager, *standIns)) {
	nc, manager, last := connectToStandIns(t, 1)
	test(t, nc, manager, &standIns{Servers: []*standIn{last}})
}

func withJSCluster(t testing.TB, test func(testing.TB, *nats.Conn, *jsm.Manager)) {
	nc, manager, _ := connectToStandIns(t, 3)
	test(t, nc, manager)
}

func withNatsServerWithConfig(t *testing.T, file string, test func(*testing.T, *standIn)) {
	config, err := os.ReadFile(file)
	checkErr(t, err, "reading the configuration")
	test(t, runStandIn(t, &server.Options{ServerName: "s1"}, string(config)))
}

func runStandIn(t testing.TB, options *server.Options, config string) *standIn {
	s, err := startStandIn(options, config)
	checkErr(t, err, "starting a server")
	t.Cleanup(s.Shutdown)
	if !s.ReadyForConnections(30 * time.Second) {
		t.Fatalf("%s did not start", s)
	}
	return s
}

// The tests expect this system user, and a cluster's name to start with "C_".
func connectToStandIns(t testing.TB, count int) (*nats.Conn, *jsm.Manager, *standIn) {
	system := server.NewAccount("SYS")
	options := server.Options{
		Accounts:      []*server.Account{system},
		SystemAccount: system.Name,
		Users:         []*server.User{{Username: "system", Password: "password", Account: system}},
	}
	ports := make([]int, count)
	for i := range ports {
		ports[i] = nextStandInPort()
		options.Routes = append(options.Routes, &url.URL{Host: fmt.Sprintf("127.0.0.1:%d", ports[i])})
	}
	var last *standIn
	for i, port := range ports {
		options.ServerName = fmt.Sprintf("n%d", i+1)
		if count > 1 {
			options.Cluster = server.ClusterOpts{Name: "C_standin", Port: port}
		}
		last = runStandIn(t, &options, "")
	}
	nc, err := nats.Connect(last.ClientURL(), nats.UseOldRequestStyle())
	checkErr(t, err, "connecting")
	t.Cleanup(nc.Close)
	// The original allows 1 s, which is too little for a debug build.
	manager, err := jsm.New(nc, jsm.WithTimeout(5*time.Second))
	checkErr(t, err, "creating a manager")

	// Every node has joined once a stream can be placed on all of them.
	for deadline := time.Now().Add(30 * time.Second); ; time.Sleep(50 * time.Millisecond) {
		probe, err := manager.NewStream("PROBE", jsm.Replicas(count))
		if err == nil {
			checkErr(t, probe.Delete(), "deleting the probe")
			return nc, manager, last
		}
		if time.Now().After(deadline) {
			t.Fatalf("JetStream is not ready: %v", err)
		}
	}
}
