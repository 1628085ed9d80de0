// A stand-in for the embedded nats-server: it runs the same options as a process of STANDIN_BIN, which appends its
// output to STANDIN_LOG. suites.py copies this file into each suite's package.
package standin

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

type standIn struct {
	name, host, id string
	port, httpPort int
	dir            string
	process        *exec.Cmd
	exited         chan struct{}
}

func newStandIn(options *server.Options) (*standIn, error) {
	return startStandIn(options, "")
}

// The options override the same keys in config.
func startStandIn(options *server.Options, config string) (*standIn, error) {
	dir, err := os.MkdirTemp("", "standin")
	if err != nil {
		return nil, err
	}
	s := &standIn{name: options.ServerName, host: options.Host, dir: dir, exited: make(chan struct{})}
	if s.host == "" {
		s.host = "127.0.0.1"
	}
	s.port, s.httpPort = nextStandInPort(), nextStandInPort()
	file := filepath.Join(dir, "server.conf")
	if err := os.WriteFile(file, []byte(config+"\n"+s.config(options)), 0o600); err != nil {
		return nil, err
	}
	log, err := os.OpenFile(os.Getenv("STANDIN_LOG"), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	s.process = exec.Command(os.Getenv("STANDIN_BIN"), "-c", file)
	s.process.Stdout, s.process.Stderr = log, log
	if err := s.process.Start(); err != nil {
		return nil, err
	}
	go func() {
		s.process.Wait()
		close(s.exited)
	}()
	return s, nil
}

// One test runs at a time, in a network namespace, so every port below the ephemeral ones is free.
var lastStandInPort = 14000

func nextStandInPort() int {
	lastStandInPort++
	return lastStandInPort
}

func (s *standIn) config(options *server.Options) string {
	var text strings.Builder
	fmt.Fprintf(&text, "server_name: %q\nlisten: \"%s:%d\"\n", s.name, s.host, s.port)
	fmt.Fprintf(&text, "http: \"127.0.0.1:%d\"\n", s.httpPort)
	// Headwater cannot turn JetStream off, and no test depends on its absence.
	fmt.Fprintf(&text, "jetstream { store_dir: %q }\n", filepath.Join(s.dir, "store"))
	if len(options.Accounts) > 0 {
		text.WriteString("accounts {\n")
		for _, account := range options.Accounts {
			fmt.Fprintf(&text, "%s { users: [\n", account.Name)
			for _, user := range options.Users {
				if user.Account == account {
					fmt.Fprintf(&text, "{ user: %q, password: %q }\n", user.Username, user.Password)
				}
			}
			text.WriteString("] }\n")
		}
		fmt.Fprintf(&text, "}\nsystem_account: %q\n", options.SystemAccount)
	}
	if cluster := options.Cluster; cluster.Port > 0 {
		fmt.Fprintf(&text, "cluster {\nname: %q\nlisten: \"127.0.0.1:%d\"\nroutes: [\n", cluster.Name, cluster.Port)
		for _, route := range options.Routes {
			fmt.Fprintf(&text, "\"nats://127.0.0.1:%s\"\n", route.Port())
		}
		text.WriteString("]\n}\n")
	}
	return text.String()
}

// Start and ConfigureLogger have nothing to do, because the process is already running.
func (s *standIn) Start()           {}
func (s *standIn) ConfigureLogger() {}

func (s *standIn) ID() string        { return s.id }
func (s *standIn) Name() string      { return s.name }
func (s *standIn) String() string    { return s.name }
func (s *standIn) ClientURL() string { return fmt.Sprintf("nats://%s:%d", s.host, s.port) }

func (s *standIn) ReadyForConnections(timeout time.Duration) bool {
	for deadline := time.Now().Add(timeout); s.readInfo(deadline) != nil; {
		select {
		case <-s.exited:
			return false
		case <-time.After(10 * time.Millisecond):
		}
		if time.Now().After(deadline) {
			return false
		}
	}
	return true
}

func (s *standIn) readInfo(deadline time.Time) error {
	conn, err := net.Dial("tcp", fmt.Sprintf("127.0.0.1:%d", s.port))
	if err != nil {
		return err
	}
	defer conn.Close()
	conn.SetDeadline(deadline)
	line, err := bufio.NewReader(conn).ReadString('\n')
	var info server.Info
	err = errors.Join(err, json.Unmarshal([]byte(strings.TrimPrefix(line, "INFO ")), &info))
	s.id = info.ID
	return err
}

func (s *standIn) JetStreamIsLeader() bool {
	response, err := http.Get(fmt.Sprintf("http://127.0.0.1:%d/jsz", s.httpPort))
	if err != nil {
		panic(err)
	}
	defer response.Body.Close()
	var page struct {
		Meta struct{ Leader string } `json:"meta_cluster"`
	}
	if err := json.NewDecoder(response.Body).Decode(&page); err != nil {
		panic(err)
	}
	return page.Meta.Leader == s.name
}

func (s *standIn) Shutdown() {
	s.process.Process.Kill()
	<-s.exited
	os.RemoveAll(s.dir)
}
