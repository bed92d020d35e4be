package sshdial

import (
	"context"
	"io"
	"net"

	"github.com/heddle-net/heddle/overlay"
)

// This file has the client's half of the fallback to sudo, and remote.go has the host's.
//
// If a socket denies the user, the remote end prints sudoOffer in place of Greeting, and the client
// answers with one byte. The remote end then prints passwordPrompt for each password that sudo reads,
// and finally the Greeting of the privileged process, or sudoRefused.
const (
	// sudoOffer ends like Greeting, so a client that must not use sudo sends its first request in place of an answer.
	sudoOffer      = "denied, " + Greeting
	passwordPrompt = "heddle sudo: password"
	sudoRefused    = "heddle sudo: refused"

	// Neither byte begins an HTTP request or a yamux frame.
	answerWithTerminal    = 't'
	answerWithoutTerminal = 'n'
)

// Sudo lets the connections of one command use sudo on hosts whose sockets deny the user.
type Sudo struct {
	// Announce is called once for each host on which sudo has succeeded.
	Announce func(Host)
	// CanPrompt reports whether the user has a terminal for Prompt.
	CanPrompt func() bool
	// Prompt asks for a password. isRetry is set if sudo has rejected the one that was typed for this host.
	Prompt func(ctx context.Context, h Host, isRetry bool) (string, error)

	passwords Passwords
}

type sudoKey struct{}

// WithSudo returns a context in which Dial and DialRollout may use sudo.
func WithSudo(ctx context.Context, s *Sudo) context.Context {
	return context.WithValue(ctx, sudoKey{}, s)
}

// UsesSudo reports whether the remote end of a connection was started through sudo.
func UsesSudo(c net.Conn) bool {
	ssh, ok := c.(*conn)
	return ok && ssh.usesSudo
}

// acceptSudo answers sudoOffer, and returns once the remote end has greeted.
func (c *conn) acceptSudo(ctx context.Context, s *Sudo) error {
	answer := byte(answerWithoutTerminal)
	if s.CanPrompt() {
		answer = answerWithTerminal
	}
	_, _ = c.Write([]byte{answer}) // the next read explains a failure

	untried := s.passwords.Known(c.host)
	var password string
	var wasTyped bool
	for {
		message, err := c.awaitMessage(Greeting, passwordPrompt, sudoRefused)
		if err != nil {
			return err
		}

		switch {
		case message == Greeting:
			c.usesSudo = true
			if isFirst := s.passwords.Accept(c.host, password); isFirst {
				s.Announce(c.host)
			}
			return nil
		case message == sudoRefused: // the remote end continues as the user
			_, err := c.awaitMessage(Greeting)
			return err
		case untried != "":
			password, untried = untried, ""
		default:
			if password, err = s.Prompt(ctx, c.host, wasTyped); err != nil {
				return overlay.Errorf(overlay.Denied, "failed to read the sudo password for %s: %w", c.host, err)
			}
			wasTyped = true
		}
		_, _ = io.WriteString(c, password+"\n")
	}
}
