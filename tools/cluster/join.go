package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"
)

// cleanupTimeout limits each step that must also run after Ctrl-C.
const cleanupTimeout = time.Minute

func despiteInterrupt(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(context.WithoutCancel(ctx), cleanupTimeout, errors.New("no response within a minute"))
}

// initScript revokes the token that init creates, which is a new cluster's oldest. That happens on the
// host and before any output, so that a lost connection does not prevent it.
const initScript = `status=0; out=$(heddle init --quiet --if-not-exists%s 2>&1) || status=$?; ` +
	`case $status$out in 0*" --token "*) out="$out $(echo; heddle token revoke "$(heddle token ls --quiet | tail -n 1)" 2>&1 >/dev/null)" || status=$? ;; esac; ` +
	`echo "$out" | grep -v -e " --token " || true; exit $status`

func (in installer) createCluster(ctx context.Context, p plan) error {
	in.say("%s: creating the cluster", p.seed.target)
	ctx, cancel := despiteInterrupt(ctx)
	defer cancel()

	out, err := in.asRoot(ctx, p.seed.target, fmt.Sprintf(initScript, p.advertiseFlag(p.seed)), nil)
	in.relay(p.seed, out)
	if err != nil {
		return fmt.Errorf("%s: failed to create the cluster: %w", p.seed.target, err)
	}
	return nil
}

// token is a part of a row of `heddle token ls`.
type token struct {
	ID               string
	Created, Expires time.Time
}

// joinCluster admits a host with a token of its own, and revokes that token unless it is used up.
func (in installer) joinCluster(ctx context.Context, p plan, j join) (err error) {
	var seed status
	var earlier []token
	if err := errors.Join(in.query(ctx, p.seed, "heddle status", &seed), in.query(ctx, p.seed, "heddle token ls", &earlier)); err != nil {
		return err
	}

	// `token create` prints no ID. An unusual lifetime tells this token from one that a user creates meanwhile.
	lifetime := 10*time.Minute + time.Duration(1+rand.N(59))*time.Second
	defer func() { err = errors.Join(err, in.revokeNewToken(ctx, p.seed, earlier, lifetime)) }()
	secret, err := in.createToken(ctx, p.seed, j.role, lifetime)
	if err != nil {
		return err
	}

	control := net.JoinHostPort(seed.Addr, strconv.Itoa(int(p.seed.ports.control)))
	script := "heddle join --token-file - --if-not-exists" + p.advertiseFlag(j.host) + " -- " + quote(control) + " 2>&1"
	out, err := in.asRoot(ctx, j.target, script, strings.NewReader(secret))
	in.relay(j.host, out)
	if err != nil {
		return fmt.Errorf("%s: failed to join the cluster: %w", j.target, err)
	}
	return nil
}

// createToken is not interrupted, or the token could appear after the search for it.
func (in installer) createToken(ctx context.Context, seed host, role string, lifetime time.Duration) (string, error) {
	ctx, cancel := despiteInterrupt(ctx)
	defer cancel()

	secret, err := in.asRoot(ctx, seed.target, fmt.Sprintf("heddle token create %s --uses 1 --ttl %v --quiet", role, lifetime), nil)
	if err != nil {
		return "", fmt.Errorf("%s: failed to create a join token: %w", seed.target, err)
	}
	return secret, nil
}

func (in installer) revokeNewToken(ctx context.Context, seed host, earlier []token, lifetime time.Duration) error {
	ctx, cancel := despiteInterrupt(ctx)
	defer cancel()

	var valid []token
	err := in.query(ctx, seed, "heddle token ls", &valid)
	for _, t := range valid {
		isNew := !slices.ContainsFunc(earlier, func(other token) bool { return other.ID == t.ID })
		if isNew && t.Expires.Sub(t.Created) == lifetime {
			_, err = in.asRoot(ctx, seed.target, "heddle token revoke "+quote(t.ID), nil)
		}
	}
	if err != nil {
		return fmt.Errorf("failed to revoke this run's join token, which admits one host for up to %v; see `heddle token ls` on %s: %w", lifetime, seed.target, err)
	}
	return nil
}

// relay prints what init or join has printed.
func (in installer) relay(h host, output string) {
	for line := range strings.Lines(output) {
		if strings.Contains(line, "two managers are less reliable") { // its advice is this run's next step
			line = "until the third manager has joined, changes to the cluster need both managers"
		}
		in.say("%s: %s", h.target, strings.TrimSpace(line))
	}
}
