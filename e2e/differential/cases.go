// Package differential reads the cases that compare heddle with a container engine's own bridge,
// and judges their results. README.md describes the format.
package differential

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"slices"
	"strings"
)

// Oracle is the layout in which every network is the engine's own bridge.
const Oracle = "bridge-bridge"

var (
	// Engines are the container engines that run the cases.
	Engines = []string{"docker", "podman"}
	// Layouts name the drivers of the networks amber and blue. The network cyan has the first.
	Layouts = []string{Oracle, "heddle-heddle", "heddle-bridge", "bridge-heddle"}
)

// Tags are the words in brackets at the start of a line.
type Tags []string

// Allow reports whether the tags name value, or none of its alternatives.
func (t Tags) Allow(value string, alternatives []string) bool {
	restricted := slices.ContainsFunc(t, func(tag string) bool { return slices.Contains(alternatives, tag) })
	return !restricted || slices.Contains(t, value)
}

// Group is a file of cases that share the networks and containers of Setup.
type Group struct {
	Setup Case
	Cases []Case
}

// Layouts returns the layouts in which the group runs, starting with the oracle.
func (g Group) Layouts() []string {
	if slices.Contains(g.Setup.Tags, "mixed") {
		return Layouts
	}
	return Layouts[:2]
}

// Select returns the cases for an engine.
func (g Group) Select(engine string, quickOnly bool) []Case {
	if !g.Setup.Tags.Allow(engine, Engines) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(g.Cases), func(c Case) bool {
		return !c.Tags.Allow(engine, Engines) || quickOnly && !slices.Contains(c.Tags, "quick")
	})
}

// Case is one subject of the comparison.
type Case struct {
	Name  string
	Tags  Tags
	Steps []Step
}

// Step is a shell command, and what it must show on the oracle.
type Step struct {
	Position    string // FILE:LINE
	Tags        Tags
	Command     string
	Want        string // a pattern for Matches
	Observes    bool   // the result is the command's output, instead of "ok"
	Waits       bool   // the result may take a moment to appear
	Differences []Difference
}

// Difference is the result of one step on heddle, and the row of the manual that explains it.
type Difference struct {
	Tags      Tags
	Row, Want string
}

// Load reads all groups in a directory.
func Load(dir fs.FS) ([]Group, error) {
	files, err := fs.Glob(dir, "*.txt")
	if err != nil {
		return nil, err
	}

	var groups []Group
	for _, file := range files {
		text, err := fs.ReadFile(dir, file)
		if err != nil {
			return nil, err
		}
		g, err := parse(file, string(text))
		if err != nil {
			return nil, err
		}
		groups = append(groups, g)
	}
	return groups, nil
}

func parse(file, text string) (Group, error) {
	var cases []Case
	for i, line := range strings.Split(text, "\n") {
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		position := fmt.Sprintf("%s:%d", file, i+1)
		var err error
		if cases, err = addLine(cases, position, line); err != nil {
			return Group{}, fmt.Errorf("%s: %w", position, err)
		}
	}

	if len(cases) < 2 {
		return Group{}, fmt.Errorf("%s has no cases; add one after the setup", file)
	}
	for _, c := range cases[1:] {
		if !slices.ContainsFunc(c.Steps, func(s Step) bool { return s.Observes }) {
			return Group{}, fmt.Errorf("%s: case %q observes nothing; add a step with a result", file, c.Name)
		}
	}
	return Group{Setup: cases[0], Cases: cases[1:]}, nil
}

var lineFormat = regexp.MustCompile(`^(?:(==|[?~!]) )?(?:\[([a-z][a-z0-9 -]*)\] )?(.*?)(?: => (.*))?$`)

func addLine(cases []Case, position, line string) ([]Case, error) {
	parts := lineFormat.FindStringSubmatch(line)
	kind, tags, text, want := parts[1], strings.Fields(parts[2]), parts[3], parts[4]
	for _, tag := range tags {
		if !slices.Contains(slices.Concat(Engines, Layouts[1:], []string{"quick", "mixed", "before-29"}), tag) {
			return nil, fmt.Errorf("unknown tag %q; use an engine, a layout, quick, mixed or before-29", tag)
		}
	}
	if kind == "==" {
		return append(cases, Case{Name: text, Tags: tags}), nil
	}
	if len(cases) == 0 {
		return nil, errors.New("the line is outside a case; start the file with == NAME")
	}
	if hasResult := strings.Trim(want, "* ") != ""; hasResult != (kind != "") {
		return nil, errors.New("missing or misplaced result; add => RESULT to exactly the lines that have ?, ~ or ! in front")
	}

	c := &cases[len(cases)-1]
	switch kind {
	case "":
		c.Steps = append(c.Steps, Step{Position: position, Tags: tags, Command: text, Want: "ok"})
	case "!":
		if len(c.Steps) == 0 {
			return nil, errors.New("the difference has no step; put it after one")
		}
		s := &c.Steps[len(c.Steps)-1]
		s.Differences = append(s.Differences, Difference{Tags: tags, Row: text, Want: want})
	default:
		c.Steps = append(c.Steps, Step{Position: position, Tags: tags, Command: text, Want: want, Observes: true, Waits: kind == "~"})
	}
	return cases, nil
}
