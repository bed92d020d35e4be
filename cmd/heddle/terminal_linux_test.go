package main

import (
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// captureOutput returns the output of f on a terminal and on a pipe.
func captureOutput(t *testing.T, env map[string]string, f func(*cli)) (onTerminal, piped string) {
	t.Helper()
	read := func(from, to *os.File) string {
		c := &cli{out: to, err: to, env: func(k string) string { return env[k] }}
		f(c)
		if _, err := to.WriteString("\x04"); err != nil { // marks the end of the output
			t.Fatal(err)
		}
		var all strings.Builder
		for b := make([]byte, 1024); ; {
			n, err := from.Read(b)
			if err != nil {
				t.Fatal(err)
			}
			all.Write(b[:n])
			if got, ended := strings.CutSuffix(all.String(), "\x04"); ended {
				return strings.ReplaceAll(got, "\r\n", "\n")
			}
		}
	}
	screen, in := terminal(t)
	from, to, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer from.Close()
	defer to.Close()
	return read(screen, in), read(from, to)
}

// On a terminal, an operation that takes longer than a second shows its progress and each later
// change. Quick operations and pipes show nothing.
func TestWaiting(t *testing.T) {
	for _, tc := range []struct {
		term  string
		steps string // what the operation waits for, 600 ms each
		want  string
	}{
		{"xterm", "a", ""},
		{"xterm", "a b", "\r\x1b[Kwaiting for b …\r\x1b[K"},
		{"xterm", "a b c c", "\r\x1b[Kwaiting for b …\r\x1b[Kwaiting for c …\r\x1b[K"},
		{"dumb", "a b c", "waiting for b …\nwaiting for c …\n"},
	} {
		onTerminal, piped := captureOutput(t, map[string]string{"TERM": tc.term}, func(c *cli) {
			synctest.Test(t, func(*testing.T) {
				w := c.startWaiter()
				for _, s := range strings.Fields(tc.steps) {
					w.update(s)
					time.Sleep(600 * time.Millisecond)
				}
				w.stop()
				w.update("nothing")
				time.Sleep(2 * time.Second)
			})
		})
		if onTerminal != tc.want || piped != "" {
			t.Errorf("%s, %s: a terminal got %q, want %q; a pipe got %q", tc.term, tc.steps, onTerminal, tc.want, piped)
		}
	}
}

// States are coloured on a capable terminal unless NO_COLOR is set, and columns stay aligned.
func TestColours(t *testing.T) {
	const uncoloured = "NAME   STATUS    ADDR\na      ready     1\nbb     down      2\nc      unknown   3\n"
	table := func(c *cli) {
		rows := [][]string{{"a", "ready", "1"}, {"bb", "down", "2"}, {"c", "unknown", "3"}}
		cell := func(i int) func([]string) string { return func(r []string) string { return r[i] } }
		if err := printTable(c, rows, []column[[]string]{
			text("NAME", cell(0)), text("STATUS", cell(1)), text("ADDR", cell(2)),
		}, nil); err != nil {
			t.Error(err)
		}
	}
	for _, env := range []map[string]string{{"TERM": "xterm"}, {"TERM": "xterm", "NO_COLOR": "1"}, {"TERM": "dumb"}} {
		onTerminal, piped := captureOutput(t, env, table)
		if piped != uncoloured {
			t.Errorf("%v: a pipe got %q", env, piped)
		}
		if len(env) == 1 && env["TERM"] == "xterm" {
			for _, want := range []string{string(green) + "ready", string(red) + "down", string(yellow) + "unknown"} {
				if !strings.Contains(onTerminal, want) {
					t.Errorf("a terminal got %q, without %q", onTerminal, want)
				}
			}
			for _, c := range []color{plain, red, yellow, green} {
				onTerminal = strings.ReplaceAll(onTerminal, string(c), "")
			}
		}
		if onTerminal != uncoloured {
			t.Errorf("%v: a terminal got %q", env, onTerminal)
		}
	}
}

func TestVerdictsHaveColours(t *testing.T) {
	onTerminal, piped := captureOutput(t, map[string]string{"TERM": "xterm"}, func(c *cli) {
		c.printFindings([]overlay.Finding{{Name: "ports", Verdict: overlay.Problem, Found: "none\x1b[2J"}})
	})
	if want := "\nproblem  ports  none\\x1b[2J\n"; piped != want || onTerminal != strings.Replace(want, "problem", string(red)+"problem"+string(plain), 1) {
		t.Errorf("a terminal got %q, a pipe %q", onTerminal, piped)
	}
}
