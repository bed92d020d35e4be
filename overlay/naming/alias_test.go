package naming

import (
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestParseAlias(t *testing.T) {
	for text, want := range map[string]string{
		"db": "db", "Shop.Example.COM.": "shop.example.com", "*.Example.co.uk.": "*.example.co.uk", "*.home.arpa": "*.home.arpa",
	} {
		if got, err := ParseAlias("", text); got != want || err != nil {
			t.Errorf("%q gives %q, %v; want %q", text, got, err, want)
		}
	}

	for _, text := range []string{
		"", ".", "*", "*.", "*.com", "*.com.", "*.com..", "*..com", "*.co.uk", "*.github.io", "*.*.example.com", "a.*.example.com",
		"*example.com", "a..b", "a b", "bücher.example", "192.0.2.1", "localhost", "*.heddle.internal", "a.dns.podman",
		"*.10.in-addr.arpa", strings.Repeat("a", 64), "*." + strings.Repeat("a.", 125) + "ab",
	} {
		if got, err := ParseAlias("", text); overlay.KindOf(err) != overlay.Invalid {
			t.Errorf("%q gives %q, %v", text, got, err)
		}
	}
}

func TestWildcardsDisplaceNoAlias(t *testing.T) {
	aliases := make([]string, overlay.MaxAliases-1)
	got := WithWildcards(aliases, []string{"*.z.test", "*.com", "web", "*.y.Test"})
	if !slices.Equal(got, append(aliases, "*.y.test")) {
		t.Errorf("got %q", got)
	}
}
