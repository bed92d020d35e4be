package main

import (
	"bytes"
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// terminal opens a pseudo-terminal. Anything written to keyboard can be read from in.
func terminal(t *testing.T) (keyboard, in *os.File) {
	t.Helper()
	keyboard, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { keyboard.Close() })
	if err := unix.IoctlSetPointerInt(int(keyboard.Fd()), unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	n, err := unix.IoctlGetInt(int(keyboard.Fd()), unix.TIOCGPTN)
	if err != nil {
		t.Fatal(err)
	}
	if in, err = os.OpenFile(fmt.Sprintf("/dev/pts/%d", n), os.O_RDWR|unix.O_NOCTTY, 0); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { in.Close() })
	return keyboard, in
}

// On a terminal, a new passphrase must be entered twice and is not echoed.
func TestPassphrasePrompt(t *testing.T) {
	for _, c := range []struct {
		typed, want, wantErr string
		isNew                bool
	}{
		{"warp\nwarp\n", "warp", "", true},
		{"warp\nweft\n", "", "differ", true},
		{"\n", "", "empty", true},
		{"warp\n", "warp", "", false},
	} {
		keyboard, in := terminal(t)
		if _, err := keyboard.WriteString(c.typed); err != nil {
			t.Fatal(err)
		}
		var output bytes.Buffer
		got, err := (&cli{in: in, err: &output}).passphrase("", c.isNew)
		if c.wantErr == "" && (got != c.want || err != nil) || c.wantErr != "" && (err == nil || !strings.Contains(err.Error(), c.wantErr)) {
			t.Errorf("%q typed: %q, %v", c.typed, got, err)
		}
		if strings.Contains(output.String(), "warp") || strings.Count(output.String(), "\n") != strings.Count(c.typed, "\n") {
			t.Errorf("%q typed: unexpected output %q", c.typed, output.String())
		}
	}
}
