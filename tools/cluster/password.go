package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/heddle-net/heddle/overlay/local/sshdial"
)

// password returns the password to try on a host. It asks only for the first host, and for one that has
// rejected the previous answer.
func (cs *connections) password(ctx context.Context, target string, wasRejected bool) (string, error) {
	cs.mu.Lock()
	defer cs.mu.Unlock()

	prompt := fmt.Sprintf("Password for sudo on %s: ", target)
	if wasRejected {
		prompt = fmt.Sprintf("%s rejected the password. %s", target, prompt)
	} else if known := cs.passwords.Known(sshHost(target)); known != "" {
		return known, nil
	}
	return cs.ask(ctx, prompt)
}

var errNoTerminal = errors.New("sudo needs a password, but there is no terminal to ask for it; run the command in a terminal, log in as root, or allow sudo without a password")

func askOnTerminal(ctx context.Context, prompt string) (string, error) {
	if !sshdial.HasTerminal() {
		return "", errNoTerminal
	}
	return sshdial.ReadPassword(ctx, prompt)
}
