package sshdial

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"sync"

	"golang.org/x/term"
)

// Passwords keeps the passwords that sudo has accepted. Most hosts share one.
type Passwords struct {
	mu     sync.Mutex
	byHost map[Host]string
	latest string
}

// Known returns the password to try on a host before asking, or "".
func (p *Passwords) Known(h Host) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return cmp.Or(p.byHost[h], p.latest)
}

// Accept records that sudo has succeeded on a host, with "" if it asked for no password.
func (p *Passwords) Accept(h Host, password string) (isFirst bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byHost == nil {
		p.byHost = map[Host]string{}
	}
	known, isKnown := p.byHost[h]
	p.byHost[h], p.latest = cmp.Or(password, known), cmp.Or(password, p.latest)
	return !isKnown
}

// HasTerminal reports whether ReadPassword can ask the user.
func HasTerminal() bool {
	in, out, err := openConsole()
	if err == nil {
		in.Close()
		out.Close()
	}
	return err == nil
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

// ReadPassword prints a prompt on the user's terminal, and reads a line without echoing it.
func ReadPassword(ctx context.Context, prompt string) (string, error) {
	in, out, err := openConsole()
	if err != nil {
		return "", err
	}
	defer out.Close()
	defer in.Close()
	fd := int(in.Fd())
	withEcho, err := term.GetState(fd)
	if err != nil {
		return "", err
	}
	defer term.Restore(fd, withEcho)

	// term.ReadPassword is only the fallback. It ignores Ctrl-D, and turns the echo off only after the prompt, which is
	// too late for a program that answers.
	read := func() ([]byte, error) { return term.ReadPassword(fd) }
	stty := exec.Command("stty", "-echo", "icanon", "icrnl", "isig")
	if stty.Stdin = in; runtime.GOOS != "windows" && stty.Run() == nil {
		read = func() ([]byte, error) { return readLine(in) }
	}
	fmt.Fprint(out, prompt)
	defer fmt.Fprintln(out)

	// Ctrl-C does not interrupt the read.
	var password []byte
	done := make(chan error, 1)
	go func() {
		var err error
		password, err = read()
		done <- err
	}()
	select {
	case err := <-done:
		return string(password), err
	case <-ctx.Done():
		return "", ctx.Err()
	}
}

func readLine(terminal io.Reader) ([]byte, error) {
	line, err := bufio.NewReader(terminal).ReadBytes('\n')
	if err != nil {
		return nil, errors.New("sudo needs a password, but none was entered")
	}
	return line[:len(line)-1], nil
}
