//go:build linux

package containers

import (
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/internal/testenv"
)

// addSudoUsers adds users with various rights. heddle's socket admits the group 5001, and Docker's 5002. heddle
// and docker are outside secure_path, and sshd sets no login UID, because it does not use PAM.
const addSudoUsers = `set -e
uid=5100
for user in admin ada guest other member half; do
	uid=$((uid + 1))
	echo "$user:x:$uid:100::/:/bin/sh" >>/etc/passwd
	echo "$user:$(openssl passwd -6 'open $esame'):20000::::::" >>/etc/shadow
done
printf '%s\n' lab-heddle:x:5001:member,half lab-docker:x:5002:member >>/etc/group
chgrp 5001 /run/heddle/heddle.sock && chgrp 5002 /run/docker.sock && chmod g+rw /run/docker.sock /run/heddle/heddle.sock
chmod 644 /etc/ssh/lab_authorized
printf '%s\n' 'auth required pam_unix.so nodelay' 'account required pam_permit.so' 'session required pam_permit.so' >/etc/pam.d/sudo
docker=$(command -v docker) && mount -t tmpfs none /usr/local/sbin && ln -s "$docker" /usr/local/sbin
cat >/etc/sudoers <<END
Defaults requiretty, use_pty, secure_path=/nowhere, !fqdn, !syslog, logfile=/run/sudo.log, loglinelen=0
admin, member, half ALL=(ALL) NOPASSWD: ALL
ada ALL=(ALL) ALL
other ALL=(ALL) NOPASSWD: /usr/bin/date
END`

const rolloutThroughSudo = `
services:
  web: {image: "app:1", deploy: {update_config: {monitor: 0s}}}
networks: {default: {external: true, name: shop}}
`

// onTerminal returns a script that runs a command on a terminal, and types each answer after a password prompt.
func onTerminal(command string, answers ...string) string {
	keyboard := ""
	for i, answer := range answers {
		keyboard += fmt.Sprintf(`until [ "$(grep -c 'password for' typescript)" -gt %d ] && stty -a -F "$(cat tty)" | grep -qw -e -echo; do
			grep -q COMMAND_EXIT typescript && exit; sleep 0.1; done; printf '%s'; `, i, answer)
	}
	keyboard += "until grep -q COMMAND_EXIT typescript; do sleep 0.1; done"
	return fmt.Sprintf(": >typescript; { %s; } | timeout 120 script -qefc 'tty >tty; exec %s' && ! grep esame typescript", keyboard, command)
}

// A user whom a socket denies gets through sudo, in the same SSH connection, and nobody else does.
func TestRemoteCommandsUseSudo(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	testenv.NeedTools(t, "sudo", "script", "openssl")
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	env.StartEngines(env.Hosts())
	n1 := env.Host(1)
	env.AllowSSH(n1, env.Hosts()...)
	for _, h := range env.Hosts() {
		env.Sh(h, importApps+"\n"+addSudoUsers)
	}
	env.Sh(n1, `printf '%s\n' 'PermitLocalCommand yes' 'LocalCommand echo >>/run/connections' >>/etc/ssh/ssh_config`)
	p := newRolloutProject(env, n1, "p", rolloutThroughSudo)
	env.WriteFile(n1, "/run/p/cluster.toml", "[[network]]\nname = 'shop'\n")

	// expect also checks the number of SSH connections, and of the lines in sudo's log on n1.
	expect := func(code int, script string, connections, logLines int, words ...string) {
		t.Helper()
		env.Sh(n1, ": >/run/connections; : >/run/sudo.log")
		p.expect(code, script, words...)
		p.expect(0, "cat /run/sudo.log; ! grep esame /run/sudo.log && echo connections=$(wc -l </run/connections), log=$(wc -l </run/sudo.log).",
			fmt.Sprintf("connections=%d, log=%d.", connections, logLines))
	}
	const denied, password, wrong = "permission denied on the daemon's socket", `open $esame\n`, `wrong\n`

	t.Log("without a password")
	expect(0, "heddle -H ssh://admin@n1 apply cluster.toml 2>&1 >/dev/null", 1, 1, "heddle: using sudo on admin@n1")
	p.expect(0, "heddle events --since 1h --until 0s --filter kind=audit | grep create-network", "login=admin", "user=root")
	expect(0, "heddle -H ssh://admin@n1 doctor --cluster | cat", 1, 1, "n2")
	expect(0, "heddle rollout --hosts admin@n1", 1, 1, "using sudo on admin@n1", "web: done")

	t.Log("only after a denial")
	expect(0, "heddle -H ssh://half@n1 network ls && heddle rollout --hosts member@n1", 2, 0, "shop", "no changes")
	expect(0, "heddle rollout --hosts half@n1", 1, 1, "using sudo on half@n1", "no changes")

	t.Log("with a password")
	expect(0, onTerminal("heddle rollout --hosts ada@n1,ada@n2", wrong, password), 2, 3, "try again", "using sudo on ada@n2", "n2: web: done")
	expect(1, onTerminal("heddle -H ssh://ada@n1 status", wrong, wrong, wrong), 1, 3, "3 incorrect password attempts")
	p.expect(1, onTerminal("heddle -H ssh://ada@n1 status", `\003`), "interrupted")
	p.expect(1, "setsid -w heddle -H ssh://ada@n1 status", "sudo needs a password, but there is no terminal")

	t.Log("without the right")
	expect(1, onTerminal("heddle -H ssh://guest@n1 status"), 1, 1, denied)
	expect(1, onTerminal("heddle rollout --hosts other@n1"), 1, 0, denied)

	t.Log("a forced command")
	key := env.Stdout(n1, "cat /etc/ssh/lab_authorized")
	force := func(command string) {
		env.Sh(n1, fmt.Sprintf(`echo 'command="%s" %s' >/etc/ssh/lab_authorized`, command, strings.TrimSpace(key)))
	}
	force("heddle dial-stdio")
	expect(0, "heddle -H ssh://member@n1 network ls", 1, 0, "shop")
	expect(1, "heddle -H ssh://admin@n1 network ls", 1, 0, denied, "forced command")
	env.Sh(n1, "sed -i 's/requiretty, //' /etc/sudoers")
	force("sudo " + strings.TrimSpace(env.Stdout(n1, "command -v heddle")) + " dial-stdio")
	expect(0, "heddle -H ssh://admin@n1 network ls", 1, 1, "shop")
}
