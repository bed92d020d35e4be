//go:build linux

package faults

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

const postgresPolicy = `
[[allow]]
from = ["tag:app", "tag:db"]
to = ["tag:db"]
ports = ["5432/tcp"]
`

// postgresEnv runs PostgreSQL's programs in workloads.
type postgresEnv struct {
	harness.Env
	bin string
}

// command returns the arguments that run a shell script in a workload, as an unprivileged user
// because the server refuses root.
func (env postgresEnv) command(workload, script string) []string {
	return harness.InNetns(workload, []string{
		"setpriv", "--reuid=nobody", "--regid=65534", "--clear-groups",
		"env", "-C", "/", "LC_ALL=C", "PGUSER=postgres", "PGCONNECT_TIMEOUT=5", "PATH=" + env.bin + ":/usr/bin:/bin",
		"sh", "-ec", script,
	})
}

// startServer fills the data directory /run/pg with a script, and serves it.
func (env postgresEnv) startServer(h *lab.Host, workload, script string) {
	env.T.Helper()
	env.Sh(h, "install -d -m 700 -o nobody /run/pg")
	if err := h.Run(env.T.Context(), env.command(workload, script)...); err != nil {
		env.T.Fatal(err)
	}

	// With mmap, a killed server leaves no shared memory files behind.
	server, err := h.Start(lab.Command{Args: env.command(workload, "exec postgres -D /run/pg -k /run/pg -h '*' -F "+
		"-c shared_buffers=8MB -c dynamic_shared_memory_type=mmap -c cluster_name="+workload)})
	env.Must(err)
	env.T.Cleanup(func() {
		_ = server.Signal(3) // immediate shutdown
		_ = server.Wait(context.Background())
	})
	env.WaitFor(harness.SlowTimeout, workload+" accepts connections", func(ctx context.Context) error {
		return h.Run(ctx, env.command(workload, "pg_isready -h /run/pg")...)
	})
}

func (env postgresEnv) openSession(h *lab.Host, workload, server string) *harness.SqlSession {
	env.T.Helper()
	return env.StartSession(h, env.command(workload, "exec psql -XAtq -v ON_ERROR_STOP=1 -h "+server)...)
}

// A PostgreSQL primary and its streaming standby, behind services in an encrypted network with a
// policy, keep every session while all daemons are upgraded in turn and then restarted in turn.
func TestPostgresKeepsSessions(t *testing.T) {
	harness.Parallel(t)
	harness.NeedRoot(t)
	testenv.NeedTools(t, "setpriv")
	bin := harness.NeedPostgres(t)
	old := filepath.Dir(harness.Release(t))
	env := postgresEnv{harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2, Lab: lab.Config{Bin: old}}), bin}
	app, primary, standby := env.Host(1), env.Host(2), env.Host(3)

	env.Heddle(app, "network", "create", "net", "--encrypted")
	env.Heddle(app, "service", "create", "db", "--network", "net", "--port", "5432")
	env.Heddle(app, "service", "create", "writer", "--network", "net", "--port", "5432", "--selector", "role=primary")
	env.Heddle(primary, "attach", "primary", "--network", "net", "--tag", "db", "--service", "db", "--label", "role=primary")
	env.Heddle(standby, "attach", "standby", "--network", "net", "--tag", "db", "--service", "db")
	env.Heddle(app, "attach", "app", "--network", "net", "--tag", "app")
	env.Enforce(app, "net", postgresPolicy, env.Hosts()...)
	env.startServer(primary, "primary", `initdb -N -U postgres --wal-segsize=1 /run/pg
		printf 'host %s all all trust\n' all replication >> /run/pg/pg_hba.conf`)
	env.startServer(standby, "standby", "pg_basebackup -h writer -D /run/pg -R -N -c fast")

	const identify = "select current_setting('cluster_name'), pg_backend_pid()"
	sessions, byServer := map[*harness.SqlSession]string{}, map[string]*harness.SqlSession{}
	for len(byServer) < 2 {
		s := env.openSession(app, "app", "db")
		sessions[s] = s.Query(identify)
		name, _, ok := strings.Cut(sessions[s], "|")
		if !ok || len(sessions) > 40 {
			t.Fatalf("session %d got %q, want sessions on both servers", len(sessions), sessions[s])
		}
		byServer[name] = s
	}

	writer, reader := byServer["primary"], byServer["standby"]
	replicate := func(stage string) (senders string) {
		position := writer.Query("select pg_logical_emit_message(true, 'heddle', '" + stage + "')")
		env.WaitFor(harness.SlowTimeout, stage+": the standby catches up", func(context.Context) error {
			if got := reader.Query("select pg_last_wal_replay_lsn() >= '" + position + "'"); got != "t" {
				return fmt.Errorf("replayed up to %s: %s", position, got)
			}
			return nil
		})
		return writer.Query("select array_agg(pid) from pg_stat_replication")
	}
	senders := replicate("start")

	check := func(stage string, servers ...string) {
		for s, want := range sessions {
			if got := s.Query(identify); got != want {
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
	vip := env.InspectService(app, "net/writer").VIPs[0].String()
	for _, round := range []string{"upgrade", "restart"} {
		for h, workload := range map[*lab.Host]string{app: "app", primary: "primary", standby: "standby"} {
			env.Must(h.StopDaemon())
			check("during the "+round+" of "+workload, vip)

			env.InstallThisBuild(h)
			env.Must(h.StartDaemon())
			env.Heddle(h, "attach", workload, "--network", "net") // returns once the node has applied its plan
			check("after the "+round+" of "+workload, "db", "primary")
		}
	}
}
