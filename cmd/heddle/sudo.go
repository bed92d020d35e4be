package main

import (
	"context"

	"github.com/heddle-net/heddle/overlay/local/sshdial"
)

// withSSH returns a context in which SSH connections show why a login waits, and fall back to sudo.
func (c *cli) withSSH(ctx context.Context) context.Context {
	ctx = sshdial.WithLoginMessages(ctx, func(h sshdial.Host, line string) { c.note("%s: ssh: %s", h.Name(), line) })
	return sshdial.WithSudo(ctx, &sshdial.Sudo{
		Announce: func(h sshdial.Host) {
			c.note("using sudo on %s, because a socket there denies this user", h.Name())
		},
		CanPrompt: sshdial.HasTerminal,
		Prompt:    promptSudoPassword,
	})
}

func promptSudoPassword(ctx context.Context, h sshdial.Host, isRetry bool) (string, error) {
	prompt := "[sudo] password for " + printable(h.Name()) + ": "
	if isRetry {
		prompt = "Sorry, try again.\n" + prompt
	}
	return sshdial.ReadPassword(ctx, prompt)
}
