package main

import (
	"context"
	"fmt"
	"os"
	"runtime"

	"golang.org/x/term"

	"github.com/heddle-net/heddle/overlay/local/sshdial"
)

// withSudo returns a context in which SSH connections fall back to sudo.
func (c *cli) withSudo(ctx context.Context) context.Context {
	return sshdial.WithSudo(ctx, &sshdial.Sudo{
		Announce: func(h sshdial.Host) {
			c.note("using sudo on %s, because a socket there denies this user", h.Name())
		},
		CanPrompt: func() bool {
			in, out, err := openConsole()
			if err == nil {
				in.Close()
				out.Close()
			}
			return err == nil
		},
		Prompt: promptSudoPassword,
	})
}

// openConsole opens the user's terminal. Like ssh, it works while stdin and stderr are redirected.
func openConsole() (in, out *os.File, err error) {
	inPath, outPath := "/dev/tty", "/dev/tty"
	if runtime.GOOS == "windows" {
		inPath, outPath = "CONIN$", "CONOUT$"
	}

	if in, err = os.OpenFile(inPath, os.O_RDWR, 0); err != nil {
		return nil, nil, err
	}
	if out, err = os.OpenFile(outPath, os.O_WRONLY, 0); err != nil {
		in.Close()
		return nil, nil, err
	}
	return in, out, nil
}

func promptSudoPassword(ctx context.Context, h sshdial.Host, isRetry bool) (string, error) {
	in, out, err := openConsole()
	if err != nil {
		return "", err
	}
	defer out.Close()
	fd := int(in.Fd())
	withEcho, err := term.GetState(fd)
	if err != nil {
		in.Close()
		return "", err
	}

	if isRetry {
		fmt.Fprintln(out, "Sorry, try again.")
	}
	fmt.Fprintf(out, "[sudo] password for %s: ", printable(h.Name()))
	defer fmt.Fprintln(out)

	// Ctrl-C does not interrupt the read.
	var password []byte
	done := make(chan error, 1)
	go func() {
		defer in.Close()
		var err error
		password, err = term.ReadPassword(fd)
		done <- err
	}()
	select {
	case err := <-done:
		return string(password), err
	case <-ctx.Done():
		_ = term.Restore(fd, withEcho)
		return "", ctx.Err()
	}
}
