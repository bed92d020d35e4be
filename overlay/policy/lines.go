package policy

import (
	"strings"

	"github.com/heddle-net/heddle/internal/tomlfile"
)

// location is a key or, without key, a table. index counts the tables of an array from 0.
type location struct {
	table string // empty at the top level
	index int
	key   string
}

// statement is a table header or a key with its value, which may span lines.
type statement struct {
	line int
	text string
}

// lines finds the line of each key, which the TOML library does not report for arrays of tables.
type lines map[location]statement

// scanLines indexes a valid TOML document.
func scanLines(text string) lines {
	l := lines{}
	var at location
	tables := map[string]int{}
	for line, text := range tomlfile.Statements(text) {
		s := statement{line, text}
		switch trimmed := strings.TrimSpace(s.text); {
		case trimmed == "" || trimmed[0] == '#':
		case trimmed[0] == '[':
			name, _, _ := strings.Cut(strings.TrimLeft(trimmed, "["), "]")
			name = strings.Trim(name, " \t\"'")
			at = location{table: name, index: tables[name]}
			if tables[name]++; at.index == 0 {
				first, _, _ := strings.Cut(name, ".")
				if _, known := l[location{key: first}]; !known {
					l[location{key: first}] = s
				}
			}
			l[at] = s
		default:
			key, _, _ := strings.Cut(trimmed, "=")
			if key = strings.TrimSpace(key); !strings.ContainsAny(key, `"'`) {
				key, _, _ = strings.Cut(key, ".")
			}
			l[location{at.table, at.index, strings.Trim(key, " \t\"'")}] = s
		}
	}
	return l
}

// find returns the line of a string value at a location, or else of the closest enclosing
// statement.
func (l lines) find(at location, value string) int {
	for _, candidate := range []location{at, {table: at.table, index: at.index}, {key: at.table}} {
		s, ok := l[candidate]
		if !ok {
			continue
		}
		for _, q := range []string{`"`, `'`} {
			if before, _, found := strings.Cut(s.text, q+value+q); found && value != "" {
				return s.line + strings.Count(before, "\n")
			}
		}
		return s.line
	}
	return 1
}
