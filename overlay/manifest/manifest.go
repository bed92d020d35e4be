// Package manifest implements `heddle apply` and `heddle export`.
//
// [Parse] reads the files, [Manifest.Plan] compares them with a cluster and returns the changes as a
// transaction, and [Export] writes a file from a cluster. Each kind of object has one table of keys that
// all three use. The package does no I/O of its own: the caller supplies the files and sends the changes.
package manifest

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"

	"github.com/heddle-net/heddle/internal/spelling"
	"github.com/heddle-net/heddle/internal/textfile"
	"github.com/heddle-net/heddle/internal/tomlfile"
	"github.com/heddle-net/heddle/overlay"
)

// Limits of the input, including the policy files that it names. Package tomlfile limits each file.
const (
	MaxSize  = 16 << 20 // bytes
	MaxFiles = 1000
)

// defaultOwner is the owner if no file names one.
const defaultOwner = "default"

// Manifest is what a set of files declares.
type Manifest struct {
	owner     string
	cluster   declarations[settings]
	nodes     declarations[node]
	networks  declarations[overlay.NetworkSpec]
	policies  declarations[networkPolicy]
	services  declarations[overlay.ServiceRequest]
	addresses declarations[overlay.FloatingAddress]
	egressIPs declarations[overlay.EgressIPRequest]
}

// declaration is an object and the table that declares it.
type declaration[T any] struct {
	value T
	table
}

// declarations holds the objects of one kind by name.
type declarations[T any] map[string]declaration[T]

func (d declarations[T]) has(name string) bool {
	_, ok := d[name]
	return ok
}

// ReadFunc returns the contents of a file, but no more than limit bytes.
type ReadFunc func(path string, limit int) ([]byte, error)

// Parse reads and validates the files. It returns all the errors that it finds, up to a limit, joined.
// A path that one of the files names as a policy is read only as that.
func Parse(paths []string, read ReadFunc) (*Manifest, error) {
	p := &parser{read: read}
	var docs []document
	for _, path := range paths {
		raw, err := p.load(path)
		if err != nil {
			return nil, err
		}
		docs = append(docs, p.decode(path, raw))
	}

	isPolicy := policyFiles(docs)
	for _, doc := range docs {
		if !isPolicy[filepath.Clean(doc.path)] && !p.full() {
			p.parseDocument(doc)
		}
	}
	p.add(checkPortConflicts(p.services))
	if err := p.err(); err != nil {
		return nil, err
	}

	if !p.hasKeys { // more likely a truncated file than a wish to prune everything
		return nil, overlay.Errorf(overlay.Invalid,
			"%s declares nothing; add a table such as [[network]], or only the line [cluster] to prune everything",
			overlay.Several(paths))
	}
	if p.owner == "" {
		p.owner = defaultOwner
	}
	return &p.Manifest, nil
}

// New returns a manifest for objects that a program declares. Its errors name no file.
func New(owner string, networks []overlay.NetworkSpec, services []overlay.ServiceRequest) (*Manifest, error) {
	m := &Manifest{owner: owner}
	err := errors.Join(declareAll(networkKind, &m.networks, networks), declareAll(serviceKind, &m.services, services))
	if err != nil {
		return nil, err
	}
	return m, checkPortConflicts(m.services)
}

func declareAll[T any](k kind[T], to *declarations[T], objects []T) error {
	for _, object := range objects {
		name := k.nameOf(&object)
		t := table{title: k.noun + " " + name, section: &section{}}
		if err := k.finish(&object); err != nil {
			return t.errorf("", "%w", err)
		}
		*to = with(*to, name, declaration[T]{value: object, table: t})
	}
	return nil
}

// parser builds a manifest.
type parser struct {
	Manifest
	problems
	read    ReadFunc
	decoder tomlfile.Decoder
	loaded  map[string][]byte // by cleaned path
	size    int               // of all loads
	hasKeys bool
}

// load returns a file's contents. Each call counts against MaxSize, because each is parsed.
func (p *parser) load(path string) ([]byte, error) {
	raw, isLoaded := p.loaded[filepath.Clean(path)]
	if !isLoaded {
		if len(p.loaded) == MaxFiles {
			return nil, overlay.Errorf(overlay.Invalid, "too many files at %s; use at most %d", path, MaxFiles)
		}
		var err error
		if raw, err = p.read(path, max(0, MaxSize-p.size)+1); err != nil {
			return nil, err
		}
		p.loaded = with(p.loaded, filepath.Clean(path), raw)
	}

	if p.size += len(raw); p.size > MaxSize {
		return nil, overlay.Errorf(overlay.Invalid,
			"the input is too large at %s (more than %d MiB in all files); check that it is the right file, or apply the parts separately with different owners",
			path, MaxSize>>20)
	}
	return raw, nil
}

// document is a decoded file.
type document struct {
	path   string
	text   string
	values map[string]any
	err    error
}

func (p *parser) decode(path string, raw []byte) document {
	text, err := textfile.Decode(raw)
	doc := document{path: path, text: text}
	if err != nil {
		doc.err = overlay.Errorf(overlay.Invalid, "%s: %w", path, err)
	} else if _, err := p.decoder.Decode(doc.text, &doc.values); err != nil {
		doc.err = overlay.Errorf(overlay.Invalid, "%s: %s", path, describeSyntaxError(doc.text, err))
	}
	return doc
}

// describeSyntaxError describes an error of the TOML decoder, with a remedy.
func describeSyntaxError(text string, err error) string {
	parseErr, ok := errors.AsType[toml.ParseError](err)
	if !ok {
		return err.Error()
	}

	number, line := 0, ""
	for line = range strings.Lines(text) {
		if number++; number >= parseErr.Position.Line {
			break
		}
	}

	remedy := `write each setting as key = "text" or key = ["text", "text"]`
	switch {
	case strings.Contains(parseErr.Message, "UTF-8"):
		remedy = "save the file as UTF-8"
	case strings.ContainsAny(line, "“”‘’„\u00a0"):
		remedy = "replace typographic quotes and non-breaking spaces with plain ones"
	case strings.Contains(parseErr.Message, "already"):
		remedy = "start each object with a header in double brackets, such as [[service]], and set each key once"
	}

	key := ""
	if parseErr.LastKey != "" {
		key = fmt.Sprintf(", key %.40q", parseErr.LastKey)
	}
	return fmt.Sprintf("line %d%s: invalid TOML: %.200s; %s",
		parseErr.Position.Line, key, strings.TrimSuffix(parseErr.Message, "."), remedy)
}

var topLevelKeys = []string{"owner", "cluster", "node", "network", "policy", "service", "address", "egress"}

// misplaced has remedies for top-level keys that spelling cannot explain.
var misplaced = map[string]string{
	"allow":       "write [[policy.allow]] below a [[policy]] table, or name this file in one with the key file",
	"test":        "write [[policy.test]] below a [[policy]] table",
	"tags":        "write [policy.tags] below a [[policy]] table",
	"mode":        "move it into a [[policy]] table, or name this file in one with the key file",
	"name":        "start the object with a header such as [[network]]",
	"policies":    `did you mean "policy"?`,
	"floating-ip": `did you mean "address"?`,
	"floating_ip": `did you mean "address"?`,
	"egress-ip":   `did you mean "egress"?`,
	"egress_ip":   `did you mean "egress"?`,
}

func (p *parser) parseDocument(doc document) {
	if doc.err != nil {
		p.add(doc.err)
		return
	}

	top := outline(doc)
	p.hasKeys = p.hasKeys || len(doc.values) > 0
	p.add(top.checkKeys(topLevelKeys, misplaced))
	p.add(p.parseOwner(top))

	declare(p, top, clusterKind, &p.cluster, parseSettings)
	declare(p, top, nodeKind, &p.nodes, nodeKind.parse)
	declare(p, top, networkKind, &p.networks, networkKind.parse)
	declare(p, top, policyKind, &p.policies, p.parsePolicy)
	declare(p, top, serviceKind, &p.services, serviceKind.parse)
	declare(p, top, addressKind, &p.addresses, addressKind.parse)
	declare(p, top, egressKind, &p.egressIPs, egressKind.parse)
}

func (p *parser) parseOwner(top table) error {
	owners, err := top.texts("owner", text)
	if err != nil || len(owners) == 0 {
		return err
	}

	owner := owners[0]
	if err := overlay.ValidateName("owner", owner); err != nil {
		return top.errorf("owner", "%w", err)
	}
	if p.owner != "" && p.owner != owner {
		return top.errorf("owner", "another file has the owner %q; use one owner, or apply the files separately", p.owner)
	}
	p.owner = owner
	return nil
}

// declare adds a document's objects of one kind to the manifest.
func declare[T any](p *parser, top table, k kind[T], to *declarations[T], parse func(table) (T, error)) {
	tables, err := top.tables(k.table)
	p.add(err)
	for _, t := range tables {
		if p.full() {
			return
		}
		t.title = k.titleOf(t)
		if len(*to) == k.limit && len(k.identity) > 0 {
			p.add(t.errorf("", "too many [[%s]] tables; use at most %d", k.table, k.limit))
			return
		}

		value, err := parse(t)
		if err != nil {
			p.add(err)
			continue
		}

		name := k.nameOf(&value)
		if first, isDuplicate := (*to)[name]; isDuplicate {
			p.add(t.errorf("", "it is already declared in %s, line %d; remove one of them", first.path, first.line))
			continue
		}
		*to = with(*to, name, declaration[T]{value: value, table: t})
	}
}

// maxProblems limits the errors that are reported together.
const maxProblems = 20

// problems collects errors, so that one run reports several mistakes.
type problems struct{ errs []error }

// add records err, unless it is nil. It reports whether err is not nil.
func (p *problems) add(err error) bool {
	if err != nil && !p.full() {
		p.errs = append(p.errs, err)
	}
	return err != nil
}

func (p *problems) full() bool { return len(p.errs) == maxProblems }

func (p *problems) err() error {
	if p.full() {
		return errors.Join(append(p.errs, fmt.Errorf("stopped after %d errors", maxProblems))...)
	}
	return errors.Join(p.errs...)
}

// with sets a key in a map that may be nil, and returns the map.
func with[M ~map[string]V, V any](m M, key string, value V) M {
	if m == nil {
		m = M{}
	}
	m[key] = value
	return m
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// suggest returns the most similar name as a question, or else the fallback.
func suggest(typed string, names []string, fallback string) string {
	if nearest := spelling.Nearest(typed, names); nearest != "" {
		return fmt.Sprintf("did you mean %q?", nearest)
	}
	return fallback
}
