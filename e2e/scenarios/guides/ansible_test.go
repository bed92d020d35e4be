//go:build linux

package guides

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// ansibleEnv is a set of hosts that the first one manages with Ansible, over SSH.
type ansibleEnv struct {
	harness.Env
	dir string // visible on all hosts
}

func (env ansibleEnv) path(name string) string { return filepath.Join(env.dir, name) }

// startSSHServers starts sshd on every host. /usr/local/bin/heddle is a wrapper that records the
// arguments and the environment, which is what a process list shows. As on RHEL, sudo does not find it.
func (env ansibleEnv) startSSHServers() {
	env.T.Helper()
	first := env.Host(1)
	for _, key := range []string{"host-key", "user-key"} {
		if err := first.Run(env.T.Context(), "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", env.path(key)); err != nil {
			env.T.Fatal(err)
		}
	}
	bin, _ := cluster.Bin() // checked by StartHosts
	wrapper := fmt.Sprintf("#!/bin/sh\n{ echo heddle \"$@\"; env; } >>%s\nexec %s/heddle \"$@\"\n", env.path("processes"), bin)
	if err := os.WriteFile(env.path("heddle"), []byte(wrapper), 0o755); err != nil {
		env.T.Fatal(err)
	}

	config := fmt.Sprintf("HostKey %s\nAuthorizedKeysFile %s\nStrictModes no\nPidFile none\n",
		env.path("host-key"), env.path("user-key.pub"))
	env.WriteFile(first, env.path("sshd_config"), config)
	for _, h := range env.Hosts() {
		env.MarkModified(h)
		env.WriteFile(h, "/etc/sudoers", "Defaults secure_path = /sbin:/bin:/usr/sbin:/usr/bin\nroot ALL=(ALL) ALL\n")
		script := fmt.Sprintf("mount --bind %s /usr/local/bin && mkdir /run/sshd && exec /usr/sbin/sshd -D -e -f %s",
			env.dir, env.path("sshd_config"))
		if _, err := h.Start(lab.Command{Args: []string{"sh", "-c", script}}); err != nil {
			env.T.Fatal(err)
		}
	}

	env.WaitFor(testenv.Timeout, "the SSH servers", func(ctx context.Context) error {
		keys, err := first.Output(ctx, "ssh-keyscan", "-t", "ed25519", "n1", "n2", "n3")
		if err != nil || strings.Count(keys, "ssh-ed25519") != 3 {
			return fmt.Errorf("ssh-keyscan printed %q: %v", keys, err)
		}
		return os.WriteFile(env.path("known_hosts"), []byte(keys), 0o644)
	})
}

// play runs the example playbook at the highest verbosity that shows results, and returns its output.
func (env ansibleEnv) play(flags ...string) (string, error) {
	env.T.Helper()
	example, err := filepath.Abs("../../../deploy/ansible")
	if err != nil {
		env.T.Fatal(err)
	}

	out, err := env.Host(1).OutputOf(env.T.Context(), lab.Command{
		Args: append([]string{"ansible-playbook", "-vvv", "-i", example + "/inventory.ini", example + "/cluster.yml"}, flags...),
		Env: []string{
			"ANSIBLE_HOME=/run/ansible", "ANSIBLE_REMOTE_TMP=/run/ansible/remote", "ANSIBLE_REMOTE_USER=root",
			"ANSIBLE_SSH_CONTROL_PATH_DIR=/run/ansible/ssh", "ANSIBLE_PYTHON_INTERPRETER=/usr/bin/python3",
			"ANSIBLE_BECOME_ALLOW_SAME_USER=true", // use sudo even as root
			"ANSIBLE_PRIVATE_KEY_FILE=" + env.path("user-key"),
			"ANSIBLE_SSH_COMMON_ARGS=-F none -o UserKnownHostsFile=" + env.path("known_hosts"),
		},
	})
	processes, _ := os.ReadFile(env.path("processes"))
	if !strings.Contains(string(processes), "heddle status") {
		env.T.Errorf("the wrapper has recorded no command: %q", processes)
	}
	if !strings.Contains(string(processes), "SUDO_COMMAND=") {
		env.T.Error("the playbook did not use sudo")
	}
	if strings.Contains(out+fmt.Sprint(err)+string(processes), "HDL1-") {
		env.T.Errorf("ansible-playbook %s exposed a join token", flags)
	}
	return out, err
}

// checkPlay runs the playbook, and checks whether it reports a change.
func (env ansibleEnv) checkPlay(wantChange bool, flags ...string) {
	env.T.Helper()
	out, err := env.play(flags...)
	_, recap, hasRecap := strings.Cut(out, "PLAY RECAP")
	if err != nil || !hasRecap {
		env.T.Fatalf("ansible-playbook %s: %v\n%s", flags, err, out[max(0, len(out)-6000):])
	}
	if changed := regexp.MustCompile(`changed=[1-9]`).MatchString(recap); changed != wantChange {
		env.T.Errorf("ansible-playbook %s: changed = %v, want %v:%s", flags, changed, wantChange, recap)
	}
}

//heddle:tier release
func TestAnsiblePlaybook(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedTools(t, "ansible-playbook", "/usr/sbin/sshd", "ssh", "sudo")
	dir := t.TempDir() // must outlive the hosts
	env := ansibleEnv{harness.StartHosts(t, cluster.Config{Managers: 3}), dir}
	env.startSSHServers()
	n1, n2 := env.Host(1), env.Host(2)
	checkManagers := func() {
		t.Helper()
		if got := env.Heddle(n2, "node", "ls", "-f", "{{.Name}} {{.Role}}"); got != "n1 manager\nn2 manager\nn3 manager" {
			t.Fatalf("the cluster has these nodes:\n%s", got)
		}
	}

	env.checkPlay(true)
	checkManagers()
	for _, connection := range []string{"outside tag:proxy:80", "tag:proxy tag:web:80", "tag:web tag:db:5432"} {
		env.Heddle(n2, strings.Fields("policy check --network shop "+connection)...)
	}

	env.checkPlay(false)
	if tokens := env.Heddle(n2, "token", "ls", "-f", "{{.Role}}"); strings.Contains(tokens, "manager") {
		t.Errorf("a manager token is still valid:\n%s", tokens)
	}

	// Check mode reports drift, and leaves it.
	env.Heddle(n2, "service", "rm", "web")
	env.checkPlay(true, "--check", "--limit", "n2")
	env.HeddleFails(n2, 1, []string{"not found"}, "service", "inspect", "web")

	// A reinstalled first host joins the cluster, and does not create another.
	env.Heddle(n2, "node", "demote", "n1")
	env.Heddle(n1, "leave")
	env.checkPlay(true, "--limit", "n1")
	checkManagers()

	for _, service := range []string{"proxy", "web"} {
		env.Heddle(n2, "service", "rm", service)
	}
}
