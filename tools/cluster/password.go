package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
)

// passwords keeps the passwords for sudo in memory.
type passwords struct {
	ask func(ctx context.Context, prompt string) (string, error)

	mu     sync.Mutex
	byHost map[string]string
	latest string
}

// get returns the password to try on a host. Most hosts share one, so it asks only for the first
// host, and for a host that has rejected the previous answer.
func (p *passwords) get(ctx context.Context, target string, wasRejected bool) (string, error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if isFirst := p.byHost == nil; isFirst || wasRejected {
		prompt := fmt.Sprintf("Password for sudo on %s: ", target)
		if wasRejected {
			prompt = fmt.Sprintf("%s rejected the password. %s", target, prompt)
		}
		password, err := p.ask(ctx, prompt)
		if err != nil {
			return "", err
		}
		if isFirst {
			p.byHost = map[string]string{}
		}
		p.byHost[target], p.latest = password, password
	}

	if _, isKnown := p.byHost[target]; !isKnown {
		p.byHost[target] = p.latest
	}
	return p.byHost[target], nil
}

var errNoTerminal = errors.New("sudo needs a password, but there is no terminal to ask for it; run the command in a terminal, log in as root, or allow sudo without a password")

// askOnTerminal reads a line without echoing it. Like ssh, it works if stdin and stdout are redirected.
func askOnTerminal(ctx context.Context, prompt string) (string, error) {
	tty, err := os.OpenFile("/dev/tty", os.O_RDWR, 0)
	if err != nil {
		return "", errNoTerminal
	}
	defer tty.Close()
	stty := func(setting string) (string, error) {
		cmd := exec.Command("stty", setting)
		cmd.Stdin = tty
		out, err := cmd.Output()
		return strings.TrimSpace(string(out)), err
	}

	settings, err := stty("-g")
	if err == nil {
		defer stty(settings)
		_, err = stty("-echo")
	}
	if err != nil {
		return "", fmt.Errorf("failed to hide the password for sudo on this terminal: %w", err)
	}
	fmt.Fprint(tty, prompt)
	defer fmt.Fprintln(tty)

	lines := make(chan string, 1)
	go func() {
		line, _ := bufio.NewReader(tty).ReadString('\n') // an error leaves the line unfinished
		lines <- line
	}()
	select {
	case <-ctx.Done():
		return "", context.Cause(ctx)
	case line := <-lines:
		if password, isFinished := strings.CutSuffix(line, "\n"); isFinished {
			return password, nil
		}
		return "", errors.New("sudo needs a password, but none was entered")
	}
}
