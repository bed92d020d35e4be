package manifest

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/internal/tomlfile"
	"github.com/heddle-net/heddle/overlay"
)

// table is a TOML table and its place in a file.
type table struct {
	path   string
	title  string // such as "network shop"; empty at the top level
	values map[string]any
	*section
}

// section locates a table's keys, which the TOML library does not do for arrays of tables.
type section struct {
	line     int
	keys     map[string]statement
	children map[string][]*section // at the top level, the sections by their header
	// nested is, for a policy, the text below the header as a policy file would have it. Lines of
	// other tables are left empty.
	nested strings.Builder
}

// statement is a key with its value, which may span lines, or the header of a subtable.
type statement struct {
	line int
	text string
}

// outline returns the top-level table of a valid document.
func outline(doc document) table {
	top := &section{line: 1, children: map[string][]*section{}}
	current := top // receives the next keys; nil in a subtable
	header := ""   // the first part of the latest header
	for line, text := range tomlfile.Statements(doc.text) {
		s, trimmed := statement{line: line, text: text}, strings.TrimSpace(text)
		switch {
		case trimmed == "" || trimmed[0] == '#':
		case trimmed[0] == '[':
			name, _, _ := strings.Cut(strings.TrimLeft(trimmed, "["), "]")
			var sub string
			header, sub = splitKey(name)
			current = top.open(header, sub, s)
			text = "\n"
			if sub != "" {
				text = "[" + sub + "]\n"
			}
		case current != nil:
			name, _, _ := strings.Cut(trimmed, "=")
			key, _ := splitKey(name)
			current.record(key, s)
		}

		if policy := top.last(policyKind.table); policy != nil {
			if header != policyKind.table {
				text = strings.Repeat("\n", strings.Count(text, "\n"))
			}
			policy.nested.WriteString(text)
		}
	}
	return table{path: doc.path, values: doc.values, section: top}
}

// splitKey splits a dotted name after its first part, and removes quotes.
func splitKey(name string) (first, rest string) {
	const ignored = " \t\"'"
	first, rest, _ = strings.Cut(name, ".")
	return strings.Trim(first, ignored), strings.Trim(rest, ignored)
}

// open records a header in the top-level section. It returns the new section, or nil for a subtable.
func (s *section) open(name, sub string, header statement) *section {
	s.record(name, header)
	if sub == "" {
		s.children[name] = append(s.children[name], &section{line: header.line})
		return s.last(name)
	}

	if parent := s.last(name); parent != nil {
		key, _ := splitKey(sub)
		parent.record(key, header)
	}
	return nil
}

// record notes the first statement that sets a key.
func (s *section) record(key string, at statement) {
	if _, seen := s.keys[key]; !seen {
		s.keys = with(s.keys, key, at)
	}
}

func (s *section) last(name string) *section {
	if all := s.children[name]; len(all) > 0 {
		return all[len(all)-1]
	}
	return nil
}

// lineOf returns the line of a value in a list, or else of the key, or else of the table.
func (s *section) lineOf(key, value string) int {
	at, ok := s.keys[key]
	if !ok {
		return s.line
	}
	for _, quote := range []string{`"`, `'`} {
		if before, _, found := strings.Cut(at.text, quote+value+quote); found && value != "" {
			return at.line + strings.Count(before, "\n")
		}
	}
	return at.line
}

// errorf returns an error about a key, or about the whole table if key is empty.
func (t table) errorf(key, format string, args ...any) error {
	return t.errorAt(key, "", fmt.Errorf(format, args...))
}

// errorAt adds the place of a key's value to err.
func (t table) errorAt(key, value string, err error) error {
	if t.path == "" { // see New
		return overlay.Errorf(overlay.Invalid, "%s: %w", t.title, err)
	}

	subject := t.title
	switch {
	case t.title == "":
		subject = fmt.Sprintf("key %.40q", key)
	case key != "":
		subject = fmt.Sprintf("key %.40q of %s", key, t.title)
	}
	return overlay.Errorf(overlay.Invalid, "%s: line %d, %s: %w", t.path, t.lineOf(key, value), subject, err)
}

// checkKeys returns an error for the first unknown key. remedies has advice for some of those.
func (t table) checkKeys(valid []string, remedies map[string]string) error {
	for _, key := range sortedKeys(t.values) {
		switch {
		case slices.Contains(valid, key):
		case remedies[key] != "":
			return t.errorf(key, "unknown key; %s", remedies[key])
		case key == "owner":
			return t.errorf(key, "unknown key in this table; move it to the top of the file, before the first table")
		default:
			return t.errorf(key, "unknown key; %s", suggest(key, valid, "use "+strings.Join(valid, ", ")))
		}
	}
	return nil
}

// tables returns the tables below a top-level key.
func (t table) tables(key string) ([]table, error) {
	value, set := t.values[key]
	if !set {
		return nil, nil
	}

	all, ok := asTables(value)
	if key == clusterKind.table {
		single, isTable := value.(map[string]any)
		if !isTable {
			return nil, t.errorf(key, "expected one table; start it with [%s], in single brackets", key)
		}
		all, ok = []map[string]any{single}, true
	}
	if !ok {
		return nil, t.errorf(key,
			"expected an array of tables; start each entry with [[%s]], in double brackets and without its name", key)
	}

	tables := make([]table, len(all))
	for i, values := range all {
		tables[i] = table{path: t.path, values: values, section: &section{line: t.lineOf(key, "")}}
		if headers := t.children[key]; i < len(headers) { // inline tables have none
			tables[i].section = headers[i]
		}
	}
	return tables, nil
}

// asTables converts either form in which the decoder returns an array of tables.
func asTables(v any) (tables []map[string]any, ok bool) {
	inline, isInline := v.([]any)
	if !isInline {
		tables, ok = v.([]map[string]any)
		return tables, ok
	}

	for _, element := range inline {
		values, isTable := element.(map[string]any)
		if !isTable {
			return nil, false
		}
		tables = append(tables, values)
	}
	return tables, true
}

// shape is the TOML form of a key's value.
type shape int

const (
	text    shape = iota // one string
	literal              // one boolean or number
	list                 // any number of strings, which may each have several values separated by commas
	// filter is a list that selects everything if it is omitted. An empty one is refused, because its
	// author may have meant the opposite.
	filter
	nodeFilter   // a filter that may name every node of a large cluster
	pairs        // a list of "key=value", or a table
	numericPairs // pairs whose values may be fractions
)

// maxList limits the values of one key.
const maxList = 256

// maxValue limits the bytes of one value, before it is parsed or quoted in an error.
const maxValue = 128 << 10

// texts returns a key's values as they would be given to its flag. A single value needs no brackets,
// and a number or boolean no quotes.
func (t table) texts(key string, s shape) ([]string, error) {
	value, set := t.values[key]
	if !set {
		return nil, nil
	}

	texts, err := s.texts(value)
	switch {
	case err != nil:
		return nil, t.errorf(key, "%w", err)
	case len(texts) > s.maxValues():
		return nil, t.errorf(key, "too many values (%d); use at most %d", len(texts), s.maxValues())
	case len(texts) == 0 && (s == filter || s == nodeFilter):
		return nil, t.errorf(key, "the list is empty; add a value, or remove the key for no restriction")
	}
	return texts, nil
}

func (s shape) maxValues() int {
	if s == nodeFilter {
		return overlay.MaxIngressNodes
	}
	return maxList
}

func (s shape) hasPairs() bool { return s == pairs || s == numericPairs }

func (s shape) texts(value any) (texts []string, err error) {
	if values, isTable := value.(map[string]any); isTable && s.hasPairs() {
		return s.flatten("", values)
	}
	elements, isList := value.([]any)
	switch {
	case !isList:
		elements = []any{value}
	case s == text || s == literal:
		return nil, errors.New("expected one value; remove the brackets")
	}

	for _, element := range elements {
		one, err := s.scalar(element)
		switch {
		case err != nil:
			return nil, err
		case len(one) > maxValue:
			return nil, fmt.Errorf("a value is too long (%d bytes); check its quotes", len(one))
		case s.hasPairs():
			texts = append(texts, one)
		case s == text || s == literal || strings.Contains(one, "="): // the long form of a published port has commas
			texts = append(texts, strings.TrimSpace(one))
		default:
			if n := len(texts) + strings.Count(one, ",") + 1; n > tomlfile.MaxList { // before it is split
				return nil, fmt.Errorf("too many values (%d or more); use at most %d", n, s.maxValues())
			}
			for part := range strings.SplitSeq(one, ",") {
				texts = append(texts, strings.TrimSpace(part))
			}
		}
	}
	return texts, nil
}

// flatten converts a table to "key=value" strings. TOML reads a key with dots as nested tables.
func (s shape) flatten(prefix string, values map[string]any) (texts []string, err error) {
	for _, key := range sortedKeys(values) {
		if strings.Contains(key, "=") {
			return nil, fmt.Errorf("invalid name %.40q; remove the equals sign", key)
		}
		if nested, isTable := values[key].(map[string]any); isTable {
			more, err := s.flatten(prefix+key+".", nested)
			if err != nil {
				return nil, err
			}
			texts = append(texts, more...)
			continue
		}

		value, err := s.scalar(values[key])
		if err != nil {
			return nil, fmt.Errorf("%.40q: %w", prefix+key, err)
		}
		texts = append(texts, prefix+key+"="+value)
	}
	return texts, nil
}

func (s shape) scalar(value any) (string, error) {
	switch v := value.(type) {
	case string:
		return v, nil
	case bool:
		return strconv.FormatBool(v), nil
	case int64:
		return strconv.FormatInt(v, 10), nil
	case float64:
		if s == numericPairs { // elsewhere, version 1.10 would become 1.1
			return formatFloat(v), nil
		}
	}
	return "", errors.New("expected a string; put the value in quotes")
}

func formatFloat(f float64) string { return strconv.FormatFloat(f, 'g', -1, 64) }
