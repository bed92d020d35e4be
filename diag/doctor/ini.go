//go:build linux

package doctor

import (
	"slices"
	"strings"
)

// settings is a parsed INI file.
type settings []setting

type setting struct{ section, key, value string }

func parseINI(text string) (s settings) {
	section := ""
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' || line[0] == ';' {
			continue
		}
		if line[0] == '[' {
			section = strings.Trim(line, "[]")
			continue
		}

		key, value, _ := strings.Cut(line, "=")
		value = strings.Trim(strings.TrimSpace(value), `"`)
		s = append(s, setting{section: section, key: strings.TrimSpace(key), value: value})
	}
	return s
}

// last returns the last value of a key in a section.
func (s settings) last(section, key string) (value string) {
	for _, e := range s {
		if e.section == section && e.key == key {
			value = e.value
		}
	}
	return value
}

func isTrue(value string) bool {
	return slices.Contains([]string{"1", "yes", "true", "on", "y", "t"}, strings.ToLower(value))
}
