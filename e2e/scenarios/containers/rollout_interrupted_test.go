//go:build linux

package containers

import (
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// PostgreSQL has one table on an anonymous volume, and one on a named volume.
const rolloutBank = `
services:
  db:
    image: postgres:17-alpine
    restart: always
    command: postgres -c work_mem=${DB}MB
    environment: {POSTGRES_PASSWORD: secret}
    volumes: [/var/lib/postgresql/data, "named:/tmp"]
    healthcheck: {test: pg_isready -h 127.0.0.1, start_period: 2m, start_interval: 300ms}
    deploy: {update_config: {order: stop-first}}
  web:
    image: busybox
    restart: always
    command: sh -c 'test ${WEB} -gt 0 && echo ${WEB} >index.html && exec httpd -f'
    stop_signal: SIGKILL
    labels: {heddle.service: store}
    deploy: {update_config: {monitor: 0s}}
volumes: {named: }
networks:
  default: {external: true, name: shop}
`

// After any interruption, every committed row survives, and a rollout or Compose brings the site back.
func TestRolloutInterrupted(t *testing.T) {
	harness.Parallel(t)
	b := startBank(t)
	for _, round := range []struct {
		service  string
		isBroken bool
		step     int
	}{{"db", false, 7}, {"db", false, 4}, {"web", false, 3}, {"db", true, 12}, {"db", true, 10}} {
		if !b.playRound(round.service, round.isBroken, round.step) {
			t.Errorf("%+v: the rollout ended before that step", round)
		}
	}
}

//heddle:tier release
func TestRolloutInterruptedAtEveryStep(t *testing.T) {
	harness.Parallel(t)
	b := startBank(t)
	for _, service := range []string{"db", "web"} {
		for _, isBroken := range []bool{false, true} {
			step := 1
			for b.playRound(service, isBroken, step) {
				step++
			}
			if step <= 4 {
				t.Errorf("the rollout of %s made only %d changes", service, step-1)
			}
		}
	}
}

// dockerGate is a proxy for a host's Docker socket that can hold one change to a container.
type dockerGate struct {
	changesLeft atomic.Int32
	reached     chan string
	passes      chan bool
}

// startDockerGate calls check after each change.
func startDockerGate(env harness.Env, h *lab.Host, check func()) *dockerGate {
	g := &dockerGate{reached: make(chan string), passes: make(chan bool)}
	docker := &httputil.ReverseProxy{
		Rewrite:  func(r *httputil.ProxyRequest) { r.Out.URL.Scheme, r.Out.URL.Host = "http", "docker" },
		ErrorLog: log.New(io.Discard, "", 0),
		Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) {
			return net.Dial("unix", h.Path("/run/docker.sock"))
		}},
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		isChange := r.Method != http.MethodGet && strings.Contains(r.URL.Path, "/containers/")
		if isChange && g.changesLeft.Add(-1) == 0 {
			if g.reached <- r.Method + " " + r.URL.String(); !<-g.passes {
				panic(http.ErrAbortHandler)
			}
		}
		docker.ServeHTTP(w, r)
		if isChange {
			check()
		}
	})}

	listener, err := net.Listen("unix", h.Path("/run/gate.sock"))
	env.Must(err)
	go func() { _ = server.Serve(listener) }()
	env.T.Cleanup(func() { server.Close() })
	env.Sh(h, "docker context create gate --docker host=unix:///run/gate.sock && docker context use gate")
	return g
}

// bank is rolloutBank on a server, with a client that deploys it.
type bank struct {
	harness.DockerEnv
	client, server rolloutProject
	gate           *dockerGate
	versions       map[string]string
	round          int // and the number of rows
}

func startBank(t *testing.T) *bank {
	harness.NeedDocker(t)
	postgres := harness.NeedPostgres(t)
	base := harness.StartCluster(t, cluster.Config{Managers: 1, Spare: 1})
	h := base.Host(1)
	b := &bank{DockerEnv: base.StartEngines([]*lab.Host{h}), versions: map[string]string{"db": "1", "web": "1"}}
	b.Must(b.Engines[h].ImportPostgres(t.Context(), postgres))
	b.AllowSSH(b.Host(2), h)
	b.client, b.server = newRolloutProject(base, b.Host(2), "bank", rolloutBank), newRolloutProject(base, h, "bank", rolloutBank)
	b.gate = startDockerGate(base, h, b.checkOneDatabase)

	b.Sh(h, "heddle network create shop && heddle service create store --network shop --port 80 -p 8080:80")
	b.client.expect(0, b.variables()+"heddle rollout --hosts n1")
	b.Sh(h, bankExec+"mkdir /tmp/named")
	b.Sh(h, bankExec+`psql -c "create tablespace named location '/tmp/named'" -c 'create table a (n int); create table b (n int) tablespace named'`)
	return b
}

const bankExec = "docker -c default exec $(docker ps -qf label=com.docker.compose.service=db) "

func (b *bank) variables() string {
	return "DB=" + b.versions["db"] + " WEB=" + b.versions["web"] + " "
}

func (b *bank) checkOneDatabase() {
	var running []struct{ Image string }
	_ = b.Engines[b.server.host].Get(b.T.Context(), "/containers/json", &running) // it may be rebooting
	if n := strings.Count(fmt.Sprint(running), "postgres"); n > 1 {
		b.T.Errorf("%d databases run on one volume", n)
	}
}

// playRound commits a row, interrupts a rollout before one of its changes, and recovers. It reports whether
// the rollout had that many. The ways to interrupt and to recover take turns.
func (b *bank) playRound(service string, isBroken bool, step int) (wasInterrupted bool) {
	b.round++
	b.Sh(b.server.host, bankExec+"psql -c 'insert into a values (1); insert into b values (1)'")
	previous := b.versions[service]
	if b.versions[service] = fmt.Sprint(1 + b.round); isBroken {
		b.versions[service] = "broken"
	}
	wasInterrupted = b.interrupt(step)

	b.Transcript(b.server.host.Name(), "cd /run/bank && "+b.variables()+"docker compose start db")
	commands := []string{"heddle rollout", "docker compose up -d"}
	command, goesBack := commands[b.round%2], b.round%4 >= 2
	if isBroken && !goesBack && command == commands[0] {
		b.server.expect(1, b.variables()+command, service+" previous ready")
		command = "true"
	}
	if isBroken || goesBack {
		b.versions[service] = previous
	}
	b.server.expect(0, b.variables()+command)

	b.checkSite()
	return wasInterrupted
}

func (b *bank) interrupt(step int) bool {
	b.gate.changesLeft.Store(int32(step))
	defer b.gate.changesLeft.Store(0)
	script := "cd /run/bank && exec setsid -w sh -c 'echo $$ >pid; TMPDIR=$PWD " + b.variables() + "heddle rollout --hosts n1 2>&1 | tee log'"
	process, err := b.client.host.Start(lab.Command{Args: []string{"sh", "-c", script}})
	b.Must(err)
	select {
	case <-process.Done():
		return false
	case request := <-b.gate.reached:
		b.T.Logf("round %d: interrupting at change %d, %s", b.round, step, request)
	}

	way := []string{"reboot", "HUP", "KILL", "ssh", "INT"}[b.round%5]
	if way == "reboot" || way == "ssh" {
		b.client.expect(0, "pkill -KILL -g $(cat pid) -x ssh")
	} else {
		b.client.expect(0, "kill -"+way+" -$(cat pid)")
	}
	cleansUp := way == "HUP" || way == "INT"
	b.gate.passes <- cleansUp
	b.AwaitShell(b.client.host, "if pgrep -g $(cat /run/bank/pid) -r R,S,D -x heddle; then exit 1; fi")
	b.client.expect(0, "cat log")

	if cleansUp {
		b.AwaitShell(b.server.host, bankExec+"pg_isready")
	}
	if way == "reboot" {
		b.CyclePower(b.server.host)
		b.checkOneDatabase()
	}
	return true
}

func (b *bank) checkSite() {
	h := b.server.host
	b.AwaitPrints(h, bankExec+`psql -Atc "select count(*), (select count(*) from b), current_setting('work_mem') from a"`,
		fmt.Sprintf("%d|%[1]d|%sMB", b.round, b.versions["db"]))
	b.AwaitShell(b.client.host, fmt.Sprintf(`test "$(curl -sm 2 http://%s:8080/)" = %s`, h.Addr(), b.versions["web"]))
	b.server.expect(0, `echo [$(docker inspect -f '{{.HostConfig.RestartPolicy.Name}}' $(docker ps -aq)) $(docker volume ls -q | wc -l)]`, "[always always 2]")
}
