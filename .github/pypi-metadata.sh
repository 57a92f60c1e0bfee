#!/bin/sh
# Add what only GitHub knows to the package's metadata: the project's URLs, and absolute links in the README, because
# PyPI cannot resolve relative ones. The README then also installs from PyPI. Changes both files in place.
set -eu
export REPOSITORY="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
perl -pi -e '
  s{(!\[[^]]*\])\((?!\w+:)}{$1($ENV{REPOSITORY}/raw/$ENV{GITHUB_SHA}/}g;
  s{\]\((?!\w+:|#)}{]($ENV{REPOSITORY}/blob/$ENV{GITHUB_SHA}/}g unless $is_code;
  $is_code = !$is_code if /^```/;
' README.md
perl -0pi -e '
  s{^Ottla is not on a package index yet.*?\n\n}{}ms;
  s{^Install an extra with .*}{Install an extra with `pip install \x27ottla[registry]\x27`.}m;
  s{^\| the GitHub workflows.*\n}{}m;
  s{(pip install \x27?)\.}{$1ottla}g;
' README.md
cat >>pyproject.toml <<END

[project.urls]
Source = "$REPOSITORY"
Documentation = "$REPOSITORY/tree/$GITHUB_SHA/docs"
Changelog = "$REPOSITORY/blob/$GITHUB_SHA/CHANGELOG.md"
Issues = "$REPOSITORY/issues"
END
