package sshdial

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// Remote is the host's end of a connection.
type Remote struct {
	In  io.Reader
	Out io.Writer

	hasGreeted bool
}

// Greet tells the client that it may send requests.
func (r *Remote) Greet() error {
	if r.hasGreeted {
		return nil
	}
	return r.say(Greeting)
}

func (r *Remote) say(message string) error {
	_, err := fmt.Fprintln(r.Out, message)
	return err
}

// OfferSudo is for a process that a socket has denied. If both the client and sudo agree, it leaves the connection
// to this binary, which runs as root with args and the variables env. If it reports false, the caller continues.
func (r *Remote) OfferSudo(ctx context.Context, env, args []string) (isHandled bool, _ error) {
	// A key with a forced command must do no more than that command.
	_, isForced := os.LookupEnv("SSH_ORIGINAL_COMMAND")
	self, err := os.Executable() // sudo's secure_path may not have it
	if isForced || err != nil || os.Geteuid() == 0 {
		return false, nil
	}

	if err := r.say(sudoOffer); err != nil {
		return true, err
	}
	answer := make([]byte, 1)
	n, _ := io.ReadFull(r.In, answer) // without a buffer, because sudo reads what follows
	if answer[0] != answerWithTerminal && answer[0] != answerWithoutTerminal {
		r.In, r.hasGreeted = io.MultiReader(bytes.NewReader(answer[:n]), r.In), true
		return false, nil
	}

	command := append([]string{self}, args...)
	if !sudoMayAllow(ctx, command) {
		return false, r.say(sudoRefused)
	}
	return true, r.runWithSudo(ctx, slices.Concat(env, command), answer[0] == answerWithTerminal)
}

// sudoMayAllow reports false if sudo refuses a command whatever the password. Running the command to find out would
// ask even a user without any rights for a password, and then report an incident.
func sudoMayAllow(ctx context.Context, command []string) bool {
	ask := func(args ...string) (isAllowed, needsPassword bool) {
		var stderr strings.Builder
		cmd := exec.CommandContext(ctx, "sudo", append([]string{"-n"}, args...)...)
		cmd.Env, cmd.Stderr = append(os.Environ(), "LC_ALL=C"), &stderr
		err := runWithTerminal(cmd)
		return err == nil, wantsPassword(stderr.String())
	}

	if isAllowed, needsPassword := ask(append([]string{"-l"}, command...)...); !needsPassword {
		return isAllowed
	}
	isAllowed, needsPassword := ask("-v") // unlike -l, this refuses a stranger before it authenticates
	return isAllowed || needsPassword
}

// wantsPassword recognizes the failure of `sudo -n`, in the words of sudo and of sudo-rs.
func wantsPassword(stderr string) bool {
	return strings.Contains(stderr, "password is required") || strings.Contains(stderr, "authentication is required")
}

// runWithSudo gives sudo the connection as its stdin and stdout, so that a password passes no other process.
func (r *Remote) runWithSudo(ctx context.Context, command []string, canPrompt bool) error {
	options := []string{"-n"}
	if canPrompt {
		options = []string{"-S", "-p", promptMarker}
	}
	stderr := &promptWatcher{onPrompt: func() error { return r.say(passwordPrompt) }}
	cmd := exec.CommandContext(ctx, "sudo", append(options, command...)...)
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = r.In, r.Out, stderr

	err := runWithTerminal(cmd)
	output := strings.TrimPrefix(string(stderr.sincePrompt), "] Password:") // the end of sudo-rs's prompt
	_, heddleErr, fromHeddle := strings.Cut("\n"+output, "\nheddle: ")
	switch {
	case err == nil:
		return nil
	case fromHeddle:
		return overlay.Errorf(overlay.Unavailable, "%s", oneLine(heddleErr))
	case !canPrompt && wantsPassword(output):
		return overlay.Errorf(overlay.Denied,
			"permission denied, and sudo needs a password, but there is no terminal to ask for it; run this command in a terminal, or add the user to heddle's socket-group and, for rollouts, to the group docker")
	}
	return overlay.Errorf(overlay.Denied, "permission denied, and sudo failed (%w): %s", err, oneLine(output))
}

// promptMarker is sudo's prompt. sudo-rs surrounds it with text of its own.
const promptMarker = "<heddle-password>"

// promptWatcher is sudo's stderr.
type promptWatcher struct {
	onPrompt    func() error
	sincePrompt []byte
}

func (w *promptWatcher) Write(b []byte) (int, error) {
	w.sincePrompt = append(w.sincePrompt, b...)
	_, rest, isPrompt := bytes.Cut(w.sincePrompt, []byte(promptMarker))
	if !isPrompt {
		return len(b), nil
	}
	w.sincePrompt = rest
	return len(b), w.onPrompt()
}
