//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// patience is how long a result may take on an overloaded machine.
const patience = 2 * time.Minute

// console runs commands on the hosts and shows them. After a failure, it does nothing more.
type console struct {
	ctx context.Context
	err error
}

// outcome is what a command must do.
type outcome struct {
	exitCode int
	pattern  string // a regular expression for its output
}

func prints(pattern string) outcome    { return outcome{0, pattern} }
func failsWith(pattern string) outcome { return outcome{1, pattern} }

func (c *console) say(format string, args ...any) {
	if c.err == nil {
		fmt.Printf(format+"\n", args...)
	}
}

func (c *console) heading(text string) { c.say("\n== %s", text) }

var longToken = regexp.MustCompile(`(HDL1-\w{8})\S+`)

// show prints a command after its host's prompt, and its output.
func (c *console) show(h *lab.Host, line, output string) {
	c.say("%s# %s", h.Name(), longToken.ReplaceAllString(strings.TrimSpace(line+"\n"+output), "$1…"))
}

func (c *console) do(step func() error) {
	if c.err == nil {
		c.err = step()
	}
}

// run runs a shell command once, shows it, and returns its output.
func (c *console) run(h *lab.Host, line string, want outcome) (output string) {
	c.do(func() (err error) {
		output, err = attempt(c.ctx, h, line, want)
		return err
	})
	c.show(h, line, output)
	return output
}

// await repeats a command until it has an outcome, and shows that run. A change takes a moment to
// reach the other hosts, and the demo types faster than a person.
func (c *console) await(h *lab.Host, line string, want outcome) {
	c.show(h, line, c.repeat(h, line, line, want))
}

// create is await for a command that takes --if-not-exists. A starved leader can lose its office
// before it responds, and the change may still have been made.
func (c *console) create(h *lab.Host, line string) {
	c.show(h, line, c.repeat(h, line, line+" --if-not-exists", outcome{}))
}

// repeat runs line, and then again until one has an outcome.
func (c *console) repeat(h *lab.Host, line, again string, want outcome) (output string) {
	c.do(func() error {
		return cluster.Eventually(c.ctx, patience, func(ctx context.Context) (err error) {
			output, err = attempt(ctx, h, line, want)
			line = again
			return err
		})
	})
	return output
}

// background starts a command that runs until the demo ends.
func (c *console) background(h *lab.Host, line string) {
	c.do(func() error {
		_, err := h.Start(lab.Command{Args: []string{"sh", "-c", "exec " + line}})
		return err
	})
	c.show(h, line+" &", "")
}

func attempt(ctx context.Context, h *lab.Host, line string, want outcome) (string, error) {
	output, err := h.Output(ctx, "sh", "-c", "exec 2>&1; cd "+workDir+"; "+line)
	output = strings.TrimSpace(output)
	code := 0
	if exit, ok := errors.AsType[*lab.ExitError](err); ok {
		code, err = exit.Code, nil
	}
	if err == nil && (code != want.exitCode || !regexp.MustCompile(want.pattern).MatchString(output)) {
		err = fmt.Errorf("%s# %s\n%s\nexpected exit code %d and output that matches %q; the code was %d", h.Name(), line, output, want.exitCode, want.pattern, code)
	}
	return output, err
}
