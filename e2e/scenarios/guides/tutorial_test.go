//go:build linux

package guides

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/guide"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/manual"
	"github.com/heddle-net/heddle/internal/testenv"
)

const (
	tutorialPage  = "../../../docs/guide/tutorial.md"
	policySection = "\n## Add a policy"
	inShop        = "cd /etc/shop && "

	// maxTutorialCommands lead from hosts without heddle to a response over HTTPS, including the request.
	maxTutorialCommands = 3
)

// andReboot ends a command after which a host loses power.
var andReboot = regexp.MustCompile(` && ssh -t (n\d) sudo reboot$`)

// tutorialEnv has the tutorial's client and its three hosts, of which db runs the database.
type tutorialEnv struct {
	httpsEnv
	db *lab.Host
}

// The tutorial's commands print what the page shows, for a user with sudo. During its deployments and reboots, no request
// fails and no database session of an unaffected replica breaks. With its hook, the site then survives the loss of the
// leader's host.
func TestTutorial(t *testing.T) {
	harness.Parallel(t)
	postgres := harness.NeedPostgres(t)
	example := manual.Find(t, docs, tutorialExample)
	page := example.Text
	start := strings.Index(page, "\n## Start")
	policy, reboot, cleanUp := strings.Index(page, policySection), strings.Index(page, "\n## Reboot"), strings.Index(page, "\n## Clean up")
	hook := strings.Index(page, "\n## Optional: ")
	if !slices.IsSorted([]int{0, start, policy, reboot, hook, cleanUp}) {
		t.Fatal("the page lacks the sections on starting, the policy, rebooting, the hook and cleaning up")
	}
	checkTutorialEffort(t, page[:policy])

	hosts := startHTTPSHosts(t, "shop", dockerd.Caddy)
	env := tutorialEnv{hosts, hosts.Host(3)}
	for _, h := range env.nodes {
		env.Must(env.Engines[h].ImportPostgres(t.Context(), postgres))
	}

	env.separateHosts()
	env.addIPv6()

	// TestTutorialOnFreshHosts has a checkout, and runs `make cluster`.
	env.Must(env.Form(t.Context()))
	env.useSudo()
	withoutCheckout := strings.NewReplacer("bin/heddle", "heddle", "deploy/examples/shop/", "")
	got := page[:start] + guide.Replay(page[start:policy], func(host, line string) string { return env.run(host, withoutCheckout.Replace(line)) })
	if got != page[:policy] && !*manual.Update {
		t.Fatal(guide.Diff(page, got))
	}

	env.checkProxyEgress(true)
	env.drainDatabaseHost()
	keptAlive, load := env.startVisitors(15, true), env.startVisitors(10, false)
	got += guide.Replay(page[policy:reboot], env.run)
	keptAlive.Stop("ok")

	got += env.replayWithSession(page[reboot:hook])
	awaitShopReplicas(env.Env, load, env.nodes)
	load.Stop("ok")
	env.checkSite(2, env.nodes...)
	env.checkIssued(3)
	env.checkPolicy(env.Host(2))
	env.checkProxyEgress(false)
	env.checkIPv6Visitor()

	replayed, server := env.replayHook(page[hook:cleanUp])
	env.loseLeader(server)

	got += replayed + guide.Replay(page[cleanUp:], env.run)
	example.Check(t, got)
	env.Must(server.checkRecords(env.nodes))
	for _, h := range env.nodes {
		if left := env.Stdout(h, "docker ps -aq"); left != "" {
			t.Errorf("%s still has the containers %q", h.Name(), left)
		}
	}

	// TestREADME deploys it.
	env.saveREADMEExample()
	env.onClient("heddle rollout --strict --dry-run")
}

// checkTutorialEffort counts the commands up to the first request. None may combine several.
func checkTutorialEffort(t *testing.T, setUp string) {
	var commands []string
	guide.Replay(setUp, func(_, line string) string {
		if strings.ContainsAny(line, ";&|`(") {
			t.Errorf("%q is more than one command", line)
		}
		commands = append(commands, line)
		return ""
	})
	if len(commands) > maxTutorialCommands || !slices.Contains(commands, "curl -sS "+httpsURL) {
		t.Errorf("want at most %d commands, including a request; got %q", maxTutorialCommands, commands)
	}
}

// run runs one of the page's commands and returns its output.
func (env tutorialEnv) run(host, line string) string {
	rebooted := andReboot.FindStringSubmatch(line)
	line = andReboot.ReplaceAllString(line, " || echo failed")
	if host != "client" || strings.Contains(line, "reboot") {
		env.T.Fatalf("cannot simulate %q on %s", line, host)
	}

	if rebooted != nil { // the page says to remove its record
		env.setARecords(slices.DeleteFunc(slices.Clone(env.nodes), func(h *lab.Host) bool { return h.Name() == rebooted[1] })...)
	}

	start := time.Now()
	out := env.Env.Transcript(env.client.Name(), inShop+line)
	env.T.Logf("%s (%v)\n%s", line, time.Since(start).Round(time.Second/10), out)
	if rebooted != nil {
		env.CyclePower(env.HostNamed(rebooted[1]))
	}
	if strings.HasSuffix(line, " node activate") {
		env.setARecords(env.nodes...)
	}
	return out
}

// drainDatabaseHost checks that a drain names the only replica of the database, and activates the host again.
func (env tutorialEnv) drainDatabaseHost() {
	if out := env.Stdout(env.db, "heddle node drain 2>&1"); !strings.Contains(out, "replica of shop-db-1") {
		env.T.Errorf("the drain did not warn about the database:\n%s", out)
	}
	env.Heddle(env.db, "node", "activate")
}

// checkPolicy checks that the proxy on h gets no response from the database.
func (env tutorialEnv) checkPolicy(h *lab.Host) {
	env.CheckOutput(h, "docker run --rm --network container:shop-proxy-1 "+dockerd.Postgres+" pg_isready -t 1 -h db -U postgres", "db:5432 - no response")
}

// addAdminScript adds a user who reaches heddle and Docker only through sudo.
const addAdminScript = `set -e
echo 'admin:*:5101:100::/:/bin/sh' >>/etc/passwd
chmod 644 /etc/ssh/lab_authorized
printf '%s\n' 'auth required pam_permit.so' 'account required pam_permit.so' 'session required pam_permit.so' >/etc/pam.d/sudo
printf '%s\n' 'Defaults !fqdn, !syslog' 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers`

// useSudo makes admin the client's default user.
func (env httpsEnv) useSudo() {
	env.T.Helper()
	testenv.NeedTools(env.T, "sudo")
	for _, h := range env.nodes {
		env.Sh(h, addAdminScript)
	}
	env.Sh(env.client, "echo 'User admin' >>/etc/ssh/ssh_config")
	env.CheckOutput(env.client, "ssh n1 docker ps", "permission denied")
}

// replayWithSession replays a part of the page, and checks that a database session survives each
// command. The session is in the network of a replica on neither the command's nor the database's host.
func (env tutorialEnv) replayWithSession(part string) string {
	const identify = "select pg_backend_pid()"
	var (
		session  *harness.SqlSession
		from     *lab.Host
		identity string
	)
	reopen := func(h *lab.Host) {
		if session != nil {
			session.In.Close()
		}
		from, session = h, env.StartSession(h, "docker", "run", "-i", "--rm", "--network", "container:"+shopContainers(env.Env, h, "web"),
			"-e", "PGPASSWORD=change-me", dockerd.Postgres, "psql", "-XAtq", "-v", "ON_ERROR_STOP=1", "-h", "db", "-U", "postgres")
		identity = session.Query(identify)
	}

	got := guide.Replay(part, func(host, line string) string {
		isUnaffected := func(h *lab.Host) bool { return !strings.Contains(line, "ssh://"+h.Name()) }
		if session == nil || !isUnaffected(from) {
			reopen(env.nodes[slices.IndexFunc(env.nodes, isUnaffected)])
		}
		out := env.run(host, line)
		if now := session.Query(identify); now != identity {
			env.T.Fatalf("after %q, the session from %s got %q, want %q", line, from.Name(), now, identity)
		}
		return out
	})
	session.In.Close()
	return got
}
