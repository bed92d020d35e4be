package main

import (
	"errors"
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"strings"
)

// targetPattern matches [USER@]HOST[:PORT], as `heddle -H` takes it after ssh://.
var targetPattern = regexp.MustCompile(`^(\w[\w.@-]*@)?(\w[\w.-]*|\[[0-9a-fA-F:.]+\])(?::(\d+))?$`)

func checkTargets(targets []string) error {
	if len(targets) == 0 {
		return errors.New(`no hosts given; run make cluster HOSTS="n1 n2 n3"`)
	}
	for _, target := range targets {
		if !targetPattern.MatchString(target) {
			return fmt.Errorf("invalid host %q; use [USER@]HOST[:PORT], separate hosts with spaces, and put ssh's options in ~/.ssh/config", target)
		}
	}
	return nil
}

const (
	// outputMark separates a script's output from that of the login shell's startup files.
	outputMark = "--heddle-cluster--"

	// sudo's PATH lacks /usr/local/bin on RHEL, and root's current context may be another host.
	preamble = `echo ` + outputMark + `; export PATH="$PATH:/usr/local/bin:/usr/sbin:/sbin" LC_ALL=C ` +
		`HEDDLE_HOST= HEDDLE_SOCKET="${HEDDLE_SOCKET:-/run/heddle/heddle.sock}"; `

	becomeRoot = `if [ "$(id -u)" = 0 ]; then exec sh -ec "$0"; else exec sudo -n sh -ec "$0"; fi`
)

// runOverSSH runs a shell script as root. Other users can see the script, so a secret belongs in stdin.
func runOverSSH(target, script string, stdin io.Reader) (string, error) {
	var stderr strings.Builder
	cmd := exec.Command("ssh", append(sshArguments(target), "sh", "-c", quote(becomeRoot), quote(preamble+script))...)
	cmd.Stdin, cmd.Stderr = stdin, &stderr
	all, err := cmd.Output()
	if message := strings.TrimSpace(stderr.String()); err != nil && message != "" {
		err = errors.New(message)
	}

	_, out, hasStarted := strings.Cut(string(all), outputMark+"\n")
	if !hasStarted {
		return "", errors.Join(errors.New("failed to run a command as root; ssh must log in as root, or as a user whose sudo needs no password"), err)
	}
	return strings.TrimSpace(out), err
}

// sshArguments takes a target that checkTargets accepts. Like scp, it overrides the settings that are
// meant for a login.
func sshArguments(target string) []string {
	parts := targetPattern.FindStringSubmatch(target)
	user, name, port := parts[1], strings.Trim(parts[2], "[]"), parts[3]

	args := []string{"-T", "-oRemoteCommand=none", "-oClearAllForwardings=yes", "-oConnectTimeout=30", "-oServerAliveInterval=15"}
	if port != "" {
		args = append(args, "-p", port)
	}
	return append(args, "--", user+name)
}

// quote makes s one word of a shell command.
func quote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'"'"'`) + "'" }
