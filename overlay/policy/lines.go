package policy

import (
	"strings"
)

// maxNesting limits nested brackets and the parts of a dotted key. No valid policy comes close, and
// the TOML library needs quadratic time for both.
const maxNesting = 8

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

// scanLines indexes a document, which may be malformed. tooDeep is the line at which maxNesting is
// exceeded, or 0.
func scanLines(text string) (l lines, tooDeep int) {
	l = lines{}
	var at location
	tables := map[string]int{}
	for line := 1; text != ""; {
		n, ok := statementLength(text)
		if !ok {
			return nil, line
		}
		s := statement{line, text[:n]}
		line, text = line+strings.Count(s.text, "\n"), text[n:]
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
	return l, 0
}

// statementLength returns the length of the first statement, including its newline. It reports
// false if the statement exceeds maxNesting.
func statementLength(text string) (int, bool) {
	depth, dots := 0, 0
	for i := 0; i < len(text); i++ {
		switch text[i] {
		case '"', '\'':
			i += stringLength(text[i:]) - 1
		case '#':
			for i+1 < len(text) && text[i+1] != '\n' {
				i++
			}
		case '[', '{':
			depth++
		case ']', '}':
			depth--
		case '.':
			dots++
		case ',', '=':
			dots = 0
		case '\n':
			if depth <= 0 {
				return i + 1, true
			}
		}
		if depth > maxNesting || dots > maxNesting {
			return 0, false
		}
	}
	return len(text), true
}

// stringLength returns the length of the string that text starts with, including its quotes.
func stringLength(text string) int {
	end := text[:1]
	if triple := strings.Repeat(end, 3); strings.HasPrefix(text, triple) {
		end = triple
	}
	for i := len(end); i < len(text); i++ {
		switch {
		case text[i] == '\\' && end[0] == '"':
			i++
		case text[i] == '\n' && len(end) == 1:
			return i
		case strings.HasPrefix(text[i:], end):
			for i += len(end); len(end) == 3 && i < len(text) && text[i] == end[0]; {
				i++ // a multi-line string may end with quotes
			}
			return i
		}
	}
	return len(text)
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
