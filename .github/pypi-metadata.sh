#!/bin/sh
# Add what only GitHub knows to the package's metadata: the project's URLs, and absolute links in the README, because
# PyPI cannot resolve relative ones. Changes both files in place.
set -eu
export REPOSITORY="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
perl -pi -e '
  s{(!\[[^]]*\])\((?!\w+:)}{$1($ENV{REPOSITORY}/raw/$ENV{GITHUB_SHA}/}g;
  s{\]\((?!\w+:|#)}{]($ENV{REPOSITORY}/blob/$ENV{GITHUB_SHA}/}g unless $is_code;
  $is_code = !$is_code if /^```/;
' README.md
cat >>pyproject.toml <<END

[project.urls]
Source = "$REPOSITORY"
Documentation = "$REPOSITORY/tree/$GITHUB_SHA/docs"
Changelog = "$REPOSITORY/blob/$GITHUB_SHA/CHANGELOG.md"
Issues = "$REPOSITORY/issues"
END
