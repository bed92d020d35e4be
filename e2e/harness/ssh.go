//go:build linux

package harness

import (
	"fmt"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// sshClientScript creates the client's key and prints it. It hides the machine's own ~/.ssh, whose
// configuration could point ssh outside the lab. The default key exchange is much slower.
const sshClientScript = `set -e
[ ! -d /root/.ssh ] || mount -t tmpfs ssh /root/.ssh
ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/lab_user
cat > /etc/ssh/ssh_config <<END
IdentityFile /etc/ssh/lab_user
BatchMode yes
KexAlgorithms curve25519-sha256
END
cat /etc/ssh/lab_user.pub`

// sshServerScript configures sshd and prints its host key. Sessions get the host's environment, and
// a home directory without the machine's shell startup files.
const sshServerScript = `set -e
mkdir -p /run/sshd /run/ssh-home
ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/lab_host
cat > /etc/ssh/sshd_config <<END
HostKey /etc/ssh/lab_host
AuthorizedKeysFile /etc/ssh/lab_authorized
StrictModes no
PidFile none
SetEnv HOME=/run/ssh-home "PATH=$PATH" "DOCKER_CONFIG=$DOCKER_CONFIG" "GORACE=$GORACE"
END
cat /etc/ssh/lab_host.pub`

// NewSSHClient configures ssh on a host, and returns its public key.
func (env Env) NewSSHClient(client *lab.Host) string {
	env.T.Helper()
	testenv.NeedTools(env.T, "ssh")
	return env.Stdout(client, sshClientScript)
}

// AllowSSH starts sshd on hosts, so that `ssh n1`, `docker -H ssh://n1` and `heddle -H ssh://n1` work
// on client without a prompt.
func (env Env) AllowSSH(client *lab.Host, hosts ...*lab.Host) {
	env.T.Helper()
	testenv.NeedTools(env.T, "/usr/sbin/sshd")
	userKey := env.NewSSHClient(client)

	knownHosts := ""
	for _, h := range hosts {
		env.WriteFile(h, "/etc/ssh/lab_authorized", userKey+"\n")
		knownHosts += fmt.Sprintf("%s,%s %s\n", h.Name(), h.Addr(), env.Stdout(h, sshServerScript))
		_, err := h.Start(lab.Command{Args: []string{"/usr/sbin/sshd", "-D", "-e"}})
		env.Must(err)
	}
	env.WriteFile(client, "/etc/ssh/ssh_known_hosts", knownHosts)

	for _, h := range hosts {
		env.AwaitShell(client, "ssh "+h.Name()+" true")
	}
}
