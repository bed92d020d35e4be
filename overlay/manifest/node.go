package manifest

import (
	"context"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// node is a [[node]] table. A node's other labels are left alone, because other commands and other
// owners label nodes too.
type node struct {
	name   string
	labels map[string]string
}

var nodeKind = kind[node]{
	table: "node", noun: "node", limit: 1000, identity: []string{"name"},
	keys: []key[node]{
		valueKey("name", text, func(n *node) *string { return &n.name }, parseName("node")),
		labelKey(func(n *node) *map[string]string { return &n.labels }),
	},
	remedies: map[string]string{
		"role":         "change a role with `heddle node promote` or `heddle node demote`",
		"availability": "change it with `heddle node update --availability`",
	},
}

// planNodeLabels sets the declared labels, and records those that it adds.
func (p *planner) planNodeLabels() {
	for _, name := range sortedKeys(p.nodes) {
		d := p.nodes[name]
		if p.add(p.checkNode(d.table, "name", name)) {
			continue
		}

		have := p.current.nodes[name].Labels
		set := changedValues(have, d.value.labels)
		if len(set) == 0 {
			continue
		}

		added := without(sortedKeys(set), sortedKeys(have))
		c, err := p.relabelNode(name, overlay.NodeUpdate{Labels: set}, append(p.ownedKeys(have), added...))
		if err != nil {
			p.add(d.errorf("label", "%w, including those in which apply records what it has created", err))
			continue
		}
		p.schedule(c)
	}
}

func (p *planner) pruneNodeLabels() {
	for _, name := range sortedKeys(p.current.nodes) {
		owned := p.ownedKeys(p.current.nodes[name].Labels)
		drop := without(owned, sortedKeys(p.nodes[name].value.labels))
		if len(drop) == 0 {
			continue
		}
		if !p.prune {
			p.orphans = append(p.orphans, "labels of node "+name)
			continue
		}

		c, err := p.relabelNode(name, overlay.NodeUpdate{DropLabels: drop}, without(owned, drop))
		p.add(err)
		p.schedule(c)
	}
}

// relabelNode returns the change that makes an update and, with it, records the owned keys.
func (p *planner) relabelNode(name string, u overlay.NodeUpdate, owned []string) (Change, error) {
	n := p.current.nodes[name]
	record := p.recordKeys(owned)
	for i := len(record); n.Labels[p.recordLabel(i)] != ""; i++ {
		u.DropLabels = append(u.DropLabels, p.recordLabel(i))
	}
	maps.Copy(record, u.Labels)
	u.Labels = record

	next, err := overlay.Relabelled(n.Labels, u.DropLabels, u.Labels)
	diff := nodeKind.diff(node{labels: n.Labels}, node{labels: next})
	n.Labels = next
	p.current.nodes[name] = n

	return nodeKind.change(Update, name, diff, step{
		denial: errManagersOnly,
		run: func(ctx context.Context, api API) ([]string, error) {
			_, err := api.UpdateNode(ctx, string(n.ID), u)
			return nil, err
		},
	}), err
}

// recordSize is the longest value of a label. A longer record continues in another label.
const recordSize = 256

// recordLabel returns the key of the label that holds a part of the owner's record.
func (p *planner) recordLabel(part int) string {
	if part == 0 {
		return overlay.LabelOwnedKeys + p.owner
	}
	return fmt.Sprintf("%s%s/%d", overlay.LabelOwnedKeys, p.owner, part+1)
}

// recordKeys returns the labels that list the owned keys.
func (p *planner) recordKeys(owned []string) map[string]string {
	var escaped []string
	for _, key := range slices.Sorted(slices.Values(owned)) {
		escaped = append(escaped, url.QueryEscape(key))
	}

	record := map[string]string{}
	for part := range slices.Chunk([]byte(strings.Join(escaped, ",")), recordSize) {
		record[p.recordLabel(len(record))] = string(part)
	}
	return record
}

// ownedKeys returns the keys of the labels that the owner has added to a node, and that it still has.
func (p *planner) ownedKeys(labels map[string]string) (owned []string) {
	record := ""
	for i := 0; labels[p.recordLabel(i)] != ""; i++ {
		record += labels[p.recordLabel(i)]
	}

	for escaped := range strings.SplitSeq(record, ",") {
		key, _ := url.QueryUnescape(escaped) // empty if malformed
		if _, exists := labels[key]; exists {
			owned = append(owned, key)
		}
	}
	return owned
}
