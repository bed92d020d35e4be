package model

import (
	"fmt"
	"slices"
	"strings"
)

// Plan is a whole run. Its text form can be edited and replayed.
type Plan struct {
	Features Features
	Steps    []Step
}

// Step is an event with its arguments.
type Step struct {
	Event   string
	Name    string // of a workload
	Host    string
	Network string
	Value   string
	Options
}

type field struct {
	key   string
	value *string
}

func (s *Step) fields() []field {
	return []field{
		{"name", &s.Name},
		{"host", &s.Host},
		{"network", &s.Network},
		{"service", &s.Service},
		{"tag", &s.Tag},
		{"rate", &s.Rate},
		{"port", &s.Port},
		{"ip", &s.IP},
		{"value", &s.Value},
	}
}

func (s Step) String() string {
	line := s.Event
	for _, f := range s.fields() {
		if *f.value != "" {
			line += " " + f.key + "=" + *f.value
		}
	}
	return line
}

// Header returns the first line of the plan's text form.
func (p Plan) Header() string {
	line := "features"
	for _, f := range p.Features {
		line += " " + string(f)
	}
	return line
}

func (p Plan) String() string {
	text := p.Header() + "\n"
	for _, s := range p.Steps {
		text += s.String() + "\n"
	}
	return text
}

// Parse reads a plan's text form. It ignores indentation, and lines that start with "#".
func Parse(text string) (Plan, error) {
	var p Plan
	for i, line := range strings.Split(text, "\n") {
		words := strings.Fields(line)
		if len(words) == 0 || strings.HasPrefix(words[0], "#") {
			continue
		}
		if err := p.parseLine(words[0], words[1:]); err != nil {
			return Plan{}, fmt.Errorf("line %d: %w", i+1, err)
		}
	}
	return p, nil
}

func (p *Plan) parseLine(first string, words []string) error {
	if first == "features" {
		for _, word := range words {
			if !AllFeatures().Has(Feature(word)) {
				return fmt.Errorf("unknown feature %q; use some of %v", word, AllFeatures())
			}
			p.Features = append(p.Features, Feature(word))
		}
		return nil
	}

	if _, ok := eventNamed(first); !ok {
		return fmt.Errorf("unknown event %q; use one of %v", first, Events())
	}
	s := Step{Event: first}
	fields := s.fields()
	for _, word := range words {
		key, value, _ := strings.Cut(word, "=")
		i := slices.IndexFunc(fields, func(f field) bool { return f.key == key })
		if i < 0 {
			return fmt.Errorf("unknown argument %q; use KEY=VALUE with a key such as name, host or network", word)
		}
		*fields[i].value = value
	}
	p.Steps = append(p.Steps, s)
	return nil
}

// Possible returns the plan without the steps whose preconditions do not hold.
func (p Plan) Possible() Plan {
	kept := Plan{Features: p.Features}
	c := New(p.Features)
	for _, s := range p.Steps {
		if c.Allows(s) {
			kept.Steps = append(kept.Steps, s)
			_, c = c.Apply(s)
		}
	}
	return kept
}

// Shrink returns a shorter plan for which fails is still true. It removes ever smaller runs of
// steps, until no single step can go or more returns false.
func Shrink(p Plan, fails func(Plan) bool, more func() bool) Plan {
	for size := max(len(p.Steps)/2, 1); size > 0; size /= 2 {
		for start := 0; start < len(p.Steps) && more(); {
			end := min(start+size, len(p.Steps))
			shorter := Plan{p.Features, slices.Concat(p.Steps[:start], p.Steps[end:])}.Possible()
			if fails(shorter) {
				p = shorter
			} else {
				start = end
			}
		}
	}
	return p
}
