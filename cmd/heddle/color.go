package main

import (
	"io"
	"strings"
)

// color is a terminal escape sequence. All colors have the same length, so columns stay aligned.
type color string

const (
	plain  color = "\x1b[39m"
	red    color = "\x1b[31m"
	yellow color = "\x1b[33m"
	green  color = "\x1b[32m"
)

// stateColors maps the states of nodes, workloads and services to colors. Other words are plain.
var stateColors = map[string]color{
	"ready": green, "healthy": green, "active": green, "alive": green, "ok": green,
	"unknown": yellow, "starting": yellow, "leaving": yellow, "draining": yellow, "drained": yellow, "drain": yellow,
	"pause": yellow, "joining": yellow, "suspect": yellow, "warning": yellow,
	"down": red, "failed": red, "unhealthy": red, "unreachable": red, "problem": red, "outage": red,
}

// stateColumns is the set of table headers whose cells are colored.
var stateColumns = map[string]bool{
	"STATE": true, "STATUS": true, "MANAGER STATUS": true, "AVAILABILITY": true, "HEALTH": true,
}

// usesColor reports whether stdout is a terminal that supports colors, and the user has not
// disabled them (https://no-color.org).
func (c *cli) usesColor() bool {
	return isTerminal(c.out) && c.env("NO_COLOR") == "" && c.interpretsEscapes(c.out)
}

// interpretsEscapes reports whether a terminal understands escape sequences.
func (c *cli) interpretsEscapes(terminal io.Writer) bool {
	return c.env("TERM") != "dumb" && enableEscapes(terminal)
}

// colorize wraps text in the color of the state that it begins with.
func colorize(text string) string {
	state, _, _ := strings.Cut(strings.ToLower(text), " ")
	code := stateColors[strings.TrimRight(state, ",:")]
	if code == "" {
		code = plain
	}
	return string(code) + text + string(plain)
}
