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

// lineIndex finds the line of each key, which the TOML library does not report for arrays of tables.
type lineIndex map[location]statement

// scanLines indexes a valid TOML document.
func scanLines(text string) lineIndex {
	index := lineIndex{}
	var current location       // the table that the next keys belong to
	counts := map[string]int{} // headers seen so far, by table name
	for line, text := range tomlfile.Statements(text) {
		trimmed := strings.TrimSpace(text)
		if trimmed == "" || trimmed[0] == '#' {
			continue
		}

		s := statement{line: line, text: text}
		if trimmed[0] != '[' {
			index[location{table: current.table, index: current.index, key: keyOf(trimmed)}] = s
			continue
		}

		name := tableOf(trimmed)
		current = location{table: name, index: counts[name]}
		counts[name]++
		if current.index == 0 {
			// The first header also defines a top-level key.
			key, _, _ := strings.Cut(name, ".")
			if _, defined := index[location{key: key}]; !defined {
				index[location{key: key}] = s
			}
		}
		index[current] = s
	}
	return index
}

// tableOf returns the name in a table header.
func tableOf(header string) string {
	name, _, _ := strings.Cut(strings.TrimLeft(header, "["), "]")
	return unquote(name)
}

// keyOf returns the key of an assignment, or the first part of a dotted key without quotes.
func keyOf(assignment string) string {
	key, _, _ := strings.Cut(assignment, "=")
	key = strings.TrimSpace(key)
	if !strings.ContainsAny(key, `"'`) {
		key, _, _ = strings.Cut(key, ".")
	}
	return unquote(key)
}

func unquote(name string) string { return strings.Trim(name, " \t\"'") }

// find returns the line of a string value at a location, or else of the closest enclosing
// statement.
func (index lineIndex) find(at location, value string) int {
	for _, candidate := range []location{at, {table: at.table, index: at.index}, {key: at.table}} {
		s, ok := index[candidate]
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
