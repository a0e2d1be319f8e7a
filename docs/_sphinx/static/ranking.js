// Improves the hits of Sphinx's search with the sections' text, which search.py writes into SECTIONS.
// Sphinx lists equal hits alphabetically and links to the top of a page. It fetches excerpts, which file:// forbids.
"use strict";

const EXCERPT_BEFORE = 70; // characters
const EXCERPT_LENGTH = 220;
const EXACT_ENTRY = 100; // Sphinx's score if the query is the whole name of an option or function
const TITLE_SCORE = 15;
const SECTION_SCORE = 3; // for each doubling of a term's occurrences
const WORDS_IN_HEADING = 5; // A word in a heading counts as this many in the text.
const INSIDE_WORD_SHARE = 0.01; // of the score of a page that has "efa" only inside a word such as "default"

// Returns the places where a word begins with the term.
function placesOf(text, term) {
  const literal = term.replace(/[.*+?^${}()|[\]\\]/g, "\\$&");
  return [...text.matchAll(new RegExp(`(?<![a-z0-9])${literal}`, "gi"))].map((match) => match.index);
}

const occurrences = (text, term) => placesOf(text, term).length;

function weightOf(section, terms) {
  const weigh = (term) =>
    Math.log2(1 + occurrences(section.text, term) + WORDS_IN_HEADING * occurrences(section.heading, term));
  return terms.reduce((sum, term) => sum + weigh(term), 0);
}

function excerptOf(text, terms) {
  const found = terms.flatMap((term) => placesOf(text, term))[0] ?? 0;
  const start = text.lastIndexOf(" ", found - EXCERPT_BEFORE) + 1;
  const space = text.indexOf(" ", start + EXCERPT_LENGTH);
  const end = space < 0 ? text.length : space;
  return (start > 0 ? "… " : "") + text.slice(start, end) + (end < text.length ? " …" : "");
}

// Points the hit at the section that fits best, gives it an excerpt, and returns its new score.
// The terms are the whole query, followed by the stems of its words.
function improve(hit, terms) {
  const [page, , anchor, , score, , kind] = hit;
  const sections = SECTIONS[page];
  const heavier = (one, other) => (weightOf(other, terms) > weightOf(one, terms) ? other : one);
  const title = sections[0].heading;
  const isInTitle = occurrences(title, terms[0]) > 0;
  const best = isInTitle ? sections[0] : sections.reduce(heavier);
  const section = sections.find((one) => `#${one.anchor}` === anchor) ?? best;
  hit[1] = section === sections[0] ? title : `${title} › ${section.heading}`;
  hit[2] = `#${section.anchor}`;
  hit[3] = excerptOf(section.text, terms);
  const isPartOfName = kind === "index" && score < EXACT_ENTRY;
  const weight = weightOf(section, terms);
  if (weight === 0 && score < EXACT_ENTRY) return INSIDE_WORD_SHARE * score;
  return (isPartOfName ? 0 : score) + (isInTitle ? TITLE_SCORE : 0) + SECTION_SCORE * weight;
}

document.addEventListener("DOMContentLoaded", () => {
  const query = (new URLSearchParams(location.search).get("q") ?? "").toLowerCase().trim();
  const [, stems] = Search._parseQuery(query);
  const terms = [query, ...stems];
  Scorer.score = (hit) => improve(hit, terms);
});
