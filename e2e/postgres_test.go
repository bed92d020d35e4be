//go:build linux

package e2e

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/released"
	"github.com/heddle-net/heddle/internal/testenv"
)

const postgresPolicy = `
[[allow]]
from = ["tag:app", "tag:db"]
to = ["tag:db"]
ports = ["5432/tcp"]
`

// needPostgres returns the directory of PostgreSQL's programs, which the test requires.
func needPostgres(t *testing.T) string {
	t.Helper()
	installed, _ := filepath.Glob("/usr/lib/postgresql/*/bin/postgres")
	server := append(installed, "postgres")[0]
	testenv.NeedTools(t, server)
	return filepath.Dir(server)
}

// postgresEnv runs PostgreSQL's programs in workloads.
type postgresEnv struct {
	testEnv
	bin string
}

// command returns the arguments that run a shell script in a workload, as an unprivileged user
// because the server refuses root.
func (env postgresEnv) command(workload, script string) []string {
	return inNetns(workload, []string{
		"setpriv", "--reuid=nobody", "--regid=65534", "--clear-groups",
		"env", "-C", "/", "LC_ALL=C", "PGUSER=postgres", "PGCONNECT_TIMEOUT=5", "PATH=" + env.bin + ":/usr/bin:/bin",
		"sh", "-ec", script,
	})
}

// startServer fills the data directory /run/pg with a script, and serves it.
func (env postgresEnv) startServer(h *lab.Host, workload, script string) {
	env.t.Helper()
	env.sh(h, "install -d -m 700 -o nobody /run/pg")
	if err := h.Run(env.t.Context(), env.command(workload, script)...); err != nil {
		env.t.Fatal(err)
	}

	// With mmap, a killed server leaves no shared memory files behind.
	server, err := h.Start(lab.Command{Args: env.command(workload, "exec postgres -D /run/pg -k /run/pg -h '*' -F "+
		"-c shared_buffers=8MB -c dynamic_shared_memory_type=mmap -c cluster_name="+workload)})
	env.must(err)
	env.t.Cleanup(func() {
		_ = server.Signal(3) // immediate shutdown
		_ = server.Wait(context.Background())
	})
	env.waitFor(slowTimeout, workload+" accepts connections", func(ctx context.Context) error {
		return h.Run(ctx, env.command(workload, "pg_isready -h /run/pg")...)
	})
}

// sqlSession is a psql process with one connection. It exits if the connection is lost.
type sqlSession struct {
	t       *testing.T
	in, out *os.File
	lines   *bufio.Reader
}

func (env postgresEnv) openSession(h *lab.Host, workload, server string) *sqlSession {
	env.t.Helper()
	return env.startSession(h, env.command(workload, "exec psql -XAtq -v ON_ERROR_STOP=1 -h "+server)...)
}

// startSession runs a command that starts psql.
func (env testEnv) startSession(h *lab.Host, psql ...string) *sqlSession {
	env.t.Helper()
	stdin, in, err := os.Pipe()
	env.must(err)
	defer stdin.Close()
	out, stdout, err := os.Pipe()
	env.must(err)
	defer stdout.Close()
	env.t.Cleanup(func() { in.Close(); out.Close() })

	if _, err := h.Start(lab.Command{Args: psql, Stdin: stdin, Stdout: stdout, Stderr: stdout}); err != nil {
		env.t.Fatal(err)
	}
	return &sqlSession{env.t, in, out, bufio.NewReader(out)}
}

// query returns the first line of a statement's output, or of its error.
func (s *sqlSession) query(sql string) string {
	s.t.Helper()
	_ = s.out.SetReadDeadline(time.Now().Add(slowTimeout))
	fmt.Fprintln(s.in, sql+";")
	line, err := s.lines.ReadString('\n')
	if err != nil {
		s.t.Fatalf("%s: %v", sql, err)
	}
	return strings.TrimSpace(line)
}

// A PostgreSQL primary and its streaming standby, behind services in an encrypted network with a
// policy, keep every session while all daemons are upgraded in turn and then restarted in turn.
func TestPostgresKeepsSessions(t *testing.T) {
	t.Parallel()
	needRoot(t)
	testenv.NeedTools(t, "setpriv")
	bin := needPostgres(t)
	old := filepath.Dir(buildCommit(t, released.Commit))
	env := postgresEnv{startCluster(t, cluster.Config{Managers: 1, Workers: 2, Lab: lab.Config{Bin: old}}), bin}
	app, primary, standby := env.Host(1), env.Host(2), env.Host(3)

	env.heddle(app, "network", "create", "net", "--encrypted")
	env.heddle(app, "service", "create", "db", "--network", "net", "--port", "5432")
	env.heddle(app, "service", "create", "writer", "--network", "net", "--port", "5432", "--selector", "role=primary")
	env.heddle(primary, "attach", "primary", "--network", "net", "--tag", "db", "--service", "db", "--label", "role=primary")
	env.heddle(standby, "attach", "standby", "--network", "net", "--tag", "db", "--service", "db")
	env.heddle(app, "attach", "app", "--network", "net", "--tag", "app")
	env.enforce(app, "net", postgresPolicy, env.Hosts()...)
	env.startServer(primary, "primary", `initdb -N -U postgres --wal-segsize=1 /run/pg
		printf 'host %s all all trust\n' all replication >> /run/pg/pg_hba.conf`)
	env.startServer(standby, "standby", "pg_basebackup -h writer -D /run/pg -R -N -c fast")

	const identify = "select current_setting('cluster_name'), pg_backend_pid()"
	sessions, byServer := map[*sqlSession]string{}, map[string]*sqlSession{}
	for len(byServer) < 2 {
		s := env.openSession(app, "app", "db")
		sessions[s] = s.query(identify)
		name, _, ok := strings.Cut(sessions[s], "|")
		if !ok || len(sessions) > 40 {
			t.Fatalf("session %d got %q, want sessions on both servers", len(sessions), sessions[s])
		}
		byServer[name] = s
	}

	writer, reader := byServer["primary"], byServer["standby"]
	replicate := func(stage string) (senders string) {
		position := writer.query("select pg_logical_emit_message(true, 'heddle', '" + stage + "')")
		env.waitFor(slowTimeout, stage+": the standby catches up", func(context.Context) error {
			if got := reader.query("select pg_last_wal_replay_lsn() >= '" + position + "'"); got != "t" {
				return fmt.Errorf("replayed up to %s: %s", position, got)
			}
			return nil
		})
		return writer.query("select array_agg(pid) from pg_stat_replication")
	}
	senders := replicate("start")

	check := func(stage string, servers ...string) {
		for s, want := range sessions {
			if got := s.query(identify); got != want {
				t.Fatalf("%s: session %s got %q", stage, want, got)
			}
		}
		if got := replicate(stage); got != senders {
			t.Fatalf("%s: the replication sessions are %s, want %s", stage, got, senders)
		}
		for _, server := range servers {
			if err := app.Run(t.Context(), env.command("app", "psql -Xc 'select 1' -h "+server)...); err != nil {
				t.Fatalf("%s: a new session failed: %v", stage, err)
			}
		}
	}
	vip := env.inspectService(app, "net/writer").VIPs[0].String()
	for _, round := range []string{"upgrade", "restart"} {
		for h, workload := range map[*lab.Host]string{app: "app", primary: "primary", standby: "standby"} {
			env.must(h.StopDaemon())
			check("during the "+round+" of "+workload, vip)

			env.installThisBuild(h)
			env.must(h.StartDaemon())
			env.heddle(h, "attach", workload, "--network", "net") // returns once the node has applied its plan
			check("after the "+round+" of "+workload, "db", "primary")
		}
	}
}
