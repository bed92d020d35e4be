package main

import (
	"os"
	"strings"
	"unicode/utf8"

	"golang.org/x/term"
)

// terminalWidth returns the number of columns of the output, or 0 if it is no terminal or has no size.
func (c *cli) terminalWidth() int {
	f, isFile := c.out.(*os.File)
	if !isFile {
		return 0
	}
	width, _, _ := term.GetSize(int(f.Fd())) // it fails for a pipe or a file
	return max(width, 0)
}

// wrap breaks text into lines of at most width characters, unless width is 0. It breaks neither a word nor
// a command in backquotes, so that those can be copied.
func wrap(text string, width int) (lines []string) {
	if width == 0 {
		return []string{text}
	}
	for _, word := range unbreakable(text) {
		last := len(lines) - 1
		if last >= 0 && utf8.RuneCountInString(lines[last]+" "+word) <= width {
			lines[last] += " " + word
		} else {
			lines = append(lines, word)
		}
	}
	return lines
}

// unbreakable splits text at the spaces outside backquotes.
func unbreakable(text string) (words []string) {
	isInCommand := false
	for word := range strings.SplitSeq(text, " ") {
		if isInCommand {
			words[len(words)-1] += " " + word
		} else {
			words = append(words, word)
		}
		isInCommand = isInCommand != (strings.Count(word, "`")%2 == 1)
	}
	return words
}
