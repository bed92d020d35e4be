package policy

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/BurntSushi/toml"

	"github.com/heddle-net/heddle/internal/textfile"
	"github.com/heddle-net/heddle/internal/tomlfile"
	"github.com/heddle-net/heddle/overlay"
)

// Parse parses and validates a policy in TOML. It accepts a byte order mark, also in UTF-16, and any line
// ending. An error names the line, the key and the remedy. Parse does not run the policy's tests,
// which depend on the network; see [RunTests].
func Parse(raw []byte) (*overlay.NetworkPolicy, error) {
	if len(raw) > overlay.MaxPolicySize {
		return nil, overlay.Errorf(overlay.Invalid,
			"policy is too large (more than %d MiB); use fewer rules, by listing several selectors in one rule",
			overlay.MaxPolicySize>>20)
	}

	text, err := textfile.Decode(raw)
	if err != nil {
		return nil, overlay.Errorf(overlay.Invalid, "%w", err)
	}

	var doc map[string]any
	if _, err := tomlfile.Decode(text, &doc); err != nil {
		return nil, syntaxError(err)
	}

	index := scanLines(text)
	if s, tooMany := index[location{table: "allow", index: overlay.MaxPolicyRules}]; tooMany {
		return nil, overlay.Errorf(overlay.Invalid,
			"line %d: too many rules; use at most %d, by listing several selectors in one rule",
			s.line, overlay.MaxPolicyRules)
	}
	if len(doc) == 0 { // more likely a truncated file than a wish to deny everything
		return nil, overlay.Errorf(overlay.Invalid,
			`policy is empty; add [[allow]] rules, or write mode = "enforce" to deny all traffic`)
	}

	ps := &parser{lines: index}
	p := ps.policy(table{parser: ps, values: doc})
	if ps.err != nil {
		return nil, ps.err
	}
	if err := p.Validate(); err != nil {
		return nil, err
	}
	return p, nil
}

// syntaxError describes an error of the TOML decoder, with a remedy.
func syntaxError(err error) error {
	if limit, ok := errors.AsType[*tomlfile.LimitError](err); ok {
		return overlay.Errorf(overlay.Invalid, "%w", limit)
	}
	parseErr, ok := errors.AsType[toml.ParseError](err)
	if !ok {
		return overlay.Errorf(overlay.Invalid, "invalid TOML: %.200s", err.Error())
	}

	key := ""
	if parseErr.LastKey != "" {
		key = fmt.Sprintf(", key %.40q", parseErr.LastKey)
	}
	remedy := `write each setting as key = "text" or key = ["text", "text"]`
	if strings.Contains(parseErr.Message, "already") {
		remedy = "start each rule with [[allow]] and each test with [[test]], and set each key once"
	}
	return overlay.Errorf(overlay.Invalid, "line %d%s: invalid TOML: %.200s; %s",
		parseErr.Position.Line, key, strings.TrimSuffix(parseErr.Message, "."), remedy)
}

// parser converts a decoded document. It keeps the first error.
type parser struct {
	lines lineIndex
	err   error
}

// table is a TOML table and its place in the document.
type table struct {
	*parser
	name   string // empty at the top level
	index  int    // position in an array of tables
	values map[string]any
}

func (ps *parser) policy(top table) *overlay.NetworkPolicy {
	top.allowOnly("mode", "nodes", "tags", "allow", "test")
	p := &overlay.NetworkPolicy{Mode: overlay.PolicyEnforce, Nodes: top.nodeSelector("nodes")}
	if mode, set := top.text("mode"); set {
		p.Mode = overlay.PolicyMode(strings.ToLower(mode))
		if p.Mode != overlay.PolicyEnforce && p.Mode != overlay.PolicyAudit {
			top.failf("mode", "", `invalid mode %.40q; use "enforce" or "audit"`, mode)
		}
	}

	if v, set := top.values["tags"]; set {
		values, ok := v.(map[string]any)
		if !ok {
			top.failf("tags", "", `expected a table; write [tags], followed by lines such as db = "tier=data"`)
		}
		p.Tags = table{parser: ps, name: "tags", values: values}.tags()
	}

	for _, t := range top.tables("allow") {
		p.Allow = append(p.Allow, t.rule())
	}
	for _, t := range top.tables("test") {
		p.Tests = append(p.Tests, t.test())
	}
	return p
}

func (t table) tags() (tags map[string]overlay.NodeSelector) {
	for _, tag := range slices.Sorted(maps.Keys(t.values)) {
		if _, nested := t.values[tag].(map[string]any); nested {
			t.failf(tag, "", `expected a string; quote a tag that contains a dot, as in "db.main" = "tier=data"`)
		}
		if name, prefixed := strings.CutPrefix(tag, "tag:"); prefixed {
			t.failf(tag, "", "a key of [tags] has no tag: prefix; did you mean %.70q?", name)
		}
		t.check(tag, "", overlay.ValidateTag(tag))

		if tags == nil {
			tags = map[string]overlay.NodeSelector{}
		}
		tags[tag] = t.nodeSelector(tag)
	}
	return tags
}

func (t table) rule() (r overlay.PolicyRule) {
	t.allowOnly("name", "from", "to", "ports", "private")
	r.Name, _ = t.text("name")
	r.From = parseList(t, "from", overlay.ParseSelector)
	r.To = parseList(t, "to", overlay.ParseSelector)
	r.Ports = parseList(t, "ports", overlay.ParsePolicyPort)

	if _, set := t.values["ports"]; set && len(r.Ports) == 0 {
		t.failf("ports", "", `the list is empty; add a port such as "5432/tcp", or remove the key to allow all protocols`)
	}
	if v, set := t.values["private"]; set {
		var isBool bool
		if r.Private, isBool = v.(bool); !isBool {
			t.failf("private", "", "expected true or false, without quotes")
		}
	}

	if t.err == nil {
		key, err := r.Validate()
		t.check(key, "", err)
	}
	return r
}

func (t table) test() (test overlay.PolicyTest) {
	t.allowOnly("from", "allow", "deny")
	from, set := t.text("from")
	if !set {
		t.failf("from", "", `missing source; add from = "tag:NAME"`)
	}
	t.check("from", "", checkLength("source", from))
	source, err := parseSource(from)
	t.check("from", from, err)

	checkTarget := func(text string) (string, error) {
		_, _, err := parseTarget(source, text)
		return text, cmp.Or(checkLength("destination", text), err)
	}
	test.From = from
	test.Allow = parseList(t, "allow", checkTarget)
	test.Deny = parseList(t, "deny", checkTarget)
	if len(test.Allow)+len(test.Deny) == 0 {
		t.failf("deny", "", `the test checks nothing; add allow or deny, as in deny = ["tag:web:22/tcp"]`)
	}
	return test
}

// failf is check with a formatted error.
func (t table) failf(key, value, format string, args ...any) {
	t.check(key, value, fmt.Errorf(format, args...))
}

// check records err, if it is the first error. value is the string that it is about, if any.
func (t table) check(key, value string, err error) {
	if err == nil || t.err != nil {
		return
	}

	where := ""
	switch t.name {
	case "allow":
		where = fmt.Sprintf(" of rule %d", t.index+1)
	case "test":
		where = fmt.Sprintf(" of test %d", t.index+1)
	case "tags":
		where = " of [tags]"
	}

	line := t.lines.find(location{table: t.name, index: t.index, key: key}, value)
	t.err = overlay.Errorf(overlay.Invalid, "line %d, key %.40q%s: %w", line, key, where, err)
}

// synonyms maps keys of other policy languages to the key that has their role.
var synonyms = map[string]string{
	"src": "from", "source": "from", "sources": "from", "dst": "to", "dest": "to", "destination": "to",
	"proto": "ports", "protocol": "ports", "description": "name", "comment": "name",
	"rule": "allow", "rules": "allow", "acls": "allow", "accept": "allow",
}

// allowOnly rejects all other keys.
func (t table) allowOnly(valid ...string) {
	for _, key := range slices.Sorted(maps.Keys(t.values)) {
		if !slices.Contains(valid, key) {
			t.failUnknown(key, valid)
			return
		}
	}
}

// failUnknown records the error for an unknown key, with the most likely remedy.
func (t table) failUnknown(key string, valid []string) {
	guess := synonyms[key]
	if !slices.Contains(valid, guess) {
		guess = closest(strings.ToLower(key), valid)
	}

	switch {
	case key == "deny" || key == "action":
		t.failf(key, "", "unknown key; rules can only allow, and everything else is denied, so remove it")
	case t.name != "" && (key == "mode" || key == "nodes"):
		t.failf(key, "", "unknown key in this table; move it to the top of the file, before the first table")
	case t.name == "" && (key == "from" || key == "to" || key == "ports"):
		t.failf(key, "", "unknown key outside a rule; start the rule with [[allow]]")
	case guess != "":
		t.failf(key, "", "unknown key; did you mean %q?", guess)
	default:
		t.failf(key, "", "unknown key; use %s", strings.Join(valid, ", "))
	}
}

// text returns the string value of a key, and reports whether the key is set.
func (t table) text(key string) (s string, set bool) {
	v, set := t.values[key]
	s, ok := v.(string)
	if set && !ok {
		t.failf(key, "", "expected one string; put it in quotes, without brackets")
	}
	return s, set
}

func (t table) nodeSelector(key string) overlay.NodeSelector {
	text, set := t.text(key)
	if set && text == "" {
		t.failf(key, "", `the node selector is empty; use "*" for all nodes, or labels such as "zone=prod"`)
	}
	t.check(key, "", checkLength("node selector", text))
	t.check(key, "", overlay.NodeSelector(text).Validate())
	return overlay.NodeSelector(text)
}

// tables returns an array of tables, which may also be written inline.
func (t table) tables(key string) (out []table) {
	v, set := t.values[key]
	list, ok := asTables(v)
	if set && !ok {
		t.failf(key, "", "expected an array of tables; start each entry with [[%s]], in double brackets", key)
		return nil
	}

	for i, values := range list {
		out = append(out, table{parser: t.parser, name: key, index: i, values: values})
	}
	return out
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

// parseList parses a list of strings. A single value needs no brackets, and a port number no quotes.
func parseList[T any](t table, key string, parse func(string) (T, error)) (out []T) {
	v, set := t.values[key]
	list, isList := v.([]any)
	if set && !isList {
		list = []any{v}
	}

	for _, element := range list {
		text, ok := element.(string)
		if number, isNumber := element.(int64); isNumber && key == "ports" {
			text, ok = strconv.FormatInt(number, 10), true
		}
		if !ok {
			t.failf(key, "", "expected a list of strings; put each entry in quotes")
		}
		if t.err != nil {
			return nil
		}

		parsed, err := parse(text)
		t.check(key, text, err)
		out = append(out, parsed)
	}
	return out
}
