package main

import "strings"

// colour is a terminal escape sequence. All colours have the same length, so columns stay aligned.
type colour string

const (
	plain  colour = "\x1b[39m"
	red    colour = "\x1b[31m"
	yellow colour = "\x1b[33m"
	green  colour = "\x1b[32m"
)

// colours maps the states of nodes, workloads and services to colours. Other words are plain.
var colours = map[string]colour{
	"ready": green, "healthy": green, "active": green, "alive": green, "ok": green,
	"unknown": yellow, "starting": yellow, "leaving": yellow, "draining": yellow, "drain": yellow,
	"pause": yellow, "suspect": yellow, "warning": yellow,
	"down": red, "failed": red, "unhealthy": red, "unreachable": red, "problem": red,
}

// stateColumns is the set of table headers whose cells are coloured.
var stateColumns = map[string]bool{
	"STATE": true, "STATUS": true, "MANAGER STATUS": true, "AVAILABILITY": true, "HEALTH": true,
}

// coloured reports whether stdout is a terminal that supports colours, and the user has not
// disabled them (https://no-color.org).
func (c *cli) coloured() bool {
	return isTerminal(c.out) && c.env("NO_COLOR") == "" && c.env("TERM") != "dumb"
}

// colourise wraps text in the colour of the state that it begins with.
func colourise(text string) string {
	state, _, _ := strings.Cut(strings.ToLower(text), " ")
	code := colours[strings.TrimRight(state, ",:")]
	if code == "" {
		code = plain
	}
	return string(code) + text + string(plain)
}
