package nft

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// The egress table is the only record of ForwardingGuards, so that the record lasts exactly as long
// as the sysctls that it describes. The names of links are in two sets, and the rest is in the rules'
// comments:
//
//	heddle egress UPLINKS/INSIDE POOL4 POOL6 VERSION guards [LINKS] ALL6 ra:[LINKS] I.J
//
// Earlier releases know only the comment, so it has the names too if they fit.
const (
	guardedLinksSet = "guarded-links"
	raLinksSet      = "ra-links"

	raMark       = "ra:" // link names cannot contain a colon
	sentinelMark = "+"   // follows the version, which earlier releases do not parse

	// maxEgressText leaves room for the rest of a comment in the kernel's 256 bytes of user data.
	maxEgressText = 253 - len("heddle  9.99999")
)

// egressText returns the text of the egress table.
func egressText(e datapath.Egress, g ForwardingGuards) string {
	text := func(hashed, inside string, links, ra []string) string {
		version := "5" + digest(fmt.Sprintf("%s %s %v%s", e.Sources, e.Subnets, HasPayloadWrites(), hashed))
		if g.Sentinel6 {
			version += sentinelMark
		}
		return fmt.Sprintf("egress %s/%s %s %s %s guards %s %v %s%s", e.Uplinks, inside, e.Pool4, e.Pool6,
			version, strings.Join(links, ","), g.All6, raMark, strings.Join(ra, ","))
	}

	full := text("", e.HostLinks.String(), g.Links, g.RA)
	if len(full) <= maxEgressText && !slices.ContainsFunc(slices.Concat(g.Links, g.RA), breaksComment) {
		return full
	}
	return text(fmt.Sprintf("%q %q %q", e.HostLinks, g.Links, g.RA), "", nil, nil)
}

// breaksComment reports whether heddle or nft(8) would misread a comment with a link's name in it.
func breaksComment(name string) bool {
	return strings.ContainsFunc(name, func(r rune) bool { return r == ',' || r == '"' || unicode.IsSpace(r) })
}

// addLinkSet adds a named set of links to the table, unless it would be empty.
func (t *table) addLinkSet(name string, links []string) {
	if len(links) == 0 {
		return
	}

	s := tableSet{set: &nftables.Set{
		ID: uint32(len(t.sets) + 1), Name: name, KeyType: nftables.TypeIFName, KeyByteOrder: binaryutil.NativeEndian,
	}}
	for _, link := range links {
		s.elements = append(s.elements, nftables.SetElement{Key: []byte(ExactName(link))})
	}
	t.sets = append(t.sets, s)
}

// ForwardingGuards returns the guards that are recorded in the egress table, by this or an earlier
// version, and whether the table exists.
func (t *Tables) ForwardingGuards() (g ForwardingGuards, exists bool, err error) {
	err = t.onHost(func(c *Conn) error {
		egress := table{name: egressTable}
		var comment string
		err := c.withLibrary(func(lib *nftables.Conn) (err error) {
			if exists, err = egress.exists(lib); err == nil && exists {
				comment, err = egressComment(lib)
			}
			return err
		})
		if err != nil || !exists {
			return err
		}

		g = parseEgressComment(comment)
		lists := map[string]*[]string{guardedLinksSet: &g.Links, raLinksSet: &g.RA}
		err = c.eachNamedSet(egress, func(set string, _ uint32, elements map[namedElement]bool) {
			if names := lists[set]; names != nil {
				for e := range elements {
					*names = append(*names, unix.ByteSliceToString([]byte(e.key)))
				}
				*names = slices.Compact(slices.Sorted(slices.Values(*names)))
			}
		})
		if err != nil {
			return fmt.Errorf("failed to list the sets of table %s: %w", egressTable, err)
		}
		return nil
	})
	return g, exists, err
}

// egressComment returns the comment of the egress table's first rule, or "".
func egressComment(c *nftables.Conn) (string, error) {
	t := table{name: egressTable}.nft()
	rules, err := c.GetRules(t, &nftables.Chain{Name: masqueradeChain, Table: t})
	if err != nil && !errors.Is(err, unix.ENOENT) {
		return "", fmt.Errorf("failed to list the egress rules: %w", err)
	}
	if len(rules) == 0 {
		return "", nil
	}
	comment, _ := userdata.GetString(rules[0].UserData, userdata.TypeComment)
	return comment, nil
}

// parseEgressComment returns the guards in a comment. The earliest builds wrote neither a version
// nor raMark.
func parseEgressComment(comment string) (g ForwardingGuards) {
	names := func(list string) []string { return strings.FieldsFunc(list, func(r rune) bool { return r == ',' }) }

	words := strings.Fields(comment)
	at := slices.Index(words, "guards")
	if at < 5 || len(words) < at+3 {
		return g
	}
	g.Sentinel6 = strings.HasSuffix(words[at-1], sentinelMark)

	words = words[at+1 : len(words)-1]
	if ra, ok := strings.CutPrefix(words[len(words)-1], raMark); ok && len(words) > 1 {
		g.RA, words = names(ra), words[:len(words)-1]
	}
	if len(words) == 2 {
		g.Links = names(words[0])
	}
	g.All6 = words[len(words)-1] == "true"
	return g
}
