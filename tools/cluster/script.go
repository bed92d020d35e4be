package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strings"
)

const (
	// outputMark separates a script's output from that of the login shell's startup files.
	outputMark = "--heddle-cluster--"
	// progressMark begins a line on a script's stderr that the user sees at once.
	progressMark = "--heddle-progress--"
	// passwordMark is sudo's prompt.
	passwordMark = "--heddle-password--"

	// sudo's PATH lacks /usr/local/bin on RHEL, and root's current context may be another host.
	preamble = `echo ` + outputMark + `; export PATH="$PATH:/usr/local/bin:/usr/sbin:/sbin" LC_ALL=C ` +
		`HEDDLE_HOST= HEDDLE_SOCKET="${HEDDLE_SOCKET:-/run/heddle/heddle.sock}"; `

	// The script gets SSH_CONNECTION as $1, because sudo clears the environment.
	becomeRoot = `set -- sh -ec "$0" sh "$SSH_CONNECTION"; [ "$(id -u)" = 0 ] || set -- sudo -S -p ` + passwordMark + ` "$@"; exec "$@"`
)

// asRoot runs a shell script as root. Other users can see the script, so a secret belongs in input.
//
// sudo and the script share stdin. A password is sent only in response to sudo's prompt, and the input
// only after the script has started, so neither can receive what is meant for the other.
func (cs *connections) asRoot(ctx context.Context, target, script string, input io.Reader) (string, error) {
	return cs.tryAsRoot(ctx, target, script, input, false)
}

// tryAsRoot asks for another password at once if the host has rejected the known one.
func (cs *connections) tryAsRoot(ctx context.Context, target, script string, input io.Reader, wasRejected bool) (string, error) {
	c, err := cs.to(ctx, target)
	if err != nil {
		return "", err
	}
	cmd := c.command(ctx, target, "sh", "-c", quote(becomeRoot), quote(preamble+script))
	stdin, stdout, err := pipes(cmd)
	if err != nil {
		return "", err
	}

	var password string
	var passwordErr error
	prompts := 0
	stderr := &stderrFilter{
		onProgress: func(line string) { fmt.Fprintf(cs.out, "%s: %s\n", target, line) },
		onPrompt: func() {
			prompts++
			if password, passwordErr = cs.password(ctx, target, prompts > 1 || wasRejected); passwordErr != nil {
				stdin.Close()
				return
			}
			_, _ = io.WriteString(stdin, password+"\n") // ssh's exit code reports a failure
		},
	}
	cmd.Stderr = stderr
	if err := cmd.Start(); err != nil {
		return "", fmt.Errorf("failed to start ssh: %w", err)
	}

	// ssh has handed its pipes to the master connection, so killing it does not close them.
	type result struct {
		out        string
		hasStarted bool
	}
	output := make(chan result, 1)
	go func() {
		out, hasStarted := skipToMark(stdout)
		if hasStarted {
			go send(stdin, input)
			all, _ := io.ReadAll(stdout)
			out = strings.TrimSpace(string(all))
		}
		output <- result{out, hasStarted}
	}()
	var out string
	var hasStarted bool
	select {
	case r := <-output:
		out, hasStarted = r.out, r.hasStarted
	case <-ctx.Done():
	}
	if err = cmd.Wait(); errors.Is(err, exec.ErrWaitDelay) {
		err = nil
	}
	if hasStarted {
		cs.passwords.Accept(sshHost(target), password)
	}

	switch {
	case ctx.Err() != nil:
		return "", context.Cause(ctx)
	case passwordErr != nil:
		return "", passwordErr
	case cmd.ProcessState.ExitCode() == exitSSHFailed:
		return out, connectionError(explain(err, stderr.String()))
	case !hasStarted && strings.Contains(stderr.String(), "must have a tty"):
		return "", errors.New("sudo refuses to run without a terminal; add `Defaults:USER !requiretty` with visudo, or log in as root")
	case !hasStarted && prompts == 1 && !wasRejected && strings.Contains(stderr.String(), "incorrect password"): // sudo allows one try
		return cs.tryAsRoot(ctx, target, script, input, true)
	case !hasStarted:
		return "", fmt.Errorf("failed to run a command as root; log in as root, or as a user with sudo: %w", explain(err, stderr.String()+out))
	case err != nil:
		return out, explain(err, stderr.String())
	}
	return out, nil
}

// send ignores errors, because a script may exit without reading its input.
func send(stdin io.WriteCloser, input io.Reader) {
	if input != nil {
		_, _ = io.Copy(stdin, input)
	}
	stdin.Close()
}

// stderrFilter acts on the marks in a command's stderr, and keeps the other text.
type stderrFilter struct {
	onPrompt   func()
	onProgress func(line string)

	kept strings.Builder
	line []byte // unfinished, as a prompt is
}

func (f *stderrFilter) Write(p []byte) (int, error) {
	for _, b := range p {
		f.line = append(f.line, b)
		switch line := string(f.line); {
		case strings.HasSuffix(line, passwordMark):
			f.onPrompt()
		case b != '\n':
			continue
		case strings.Contains(line, progressMark):
			_, progress, _ := strings.Cut(line, progressMark)
			f.onProgress(strings.TrimSpace(progress))
		default:
			f.kept.WriteString(line)
		}
		f.line = f.line[:0]
	}
	return len(p), nil
}

func (f *stderrFilter) String() string { return f.kept.String() + string(f.line) }
