# A database for each pull request, as a branch of the lakebase `demo` (docs/guides/python.md). Copy it to .github/workflows/.
# The runner is a pod in the lakebase's namespace, with kubectl and `kubectl lakebase`. A branch has all data of its lakebase:
# never run this for pull requests of forks.
name: database
on:
  pull_request:
    types: [opened, reopened, synchronize, closed]
concurrency: database-${{ github.event.number }}
permissions:
  contents: read
env:
  BRANCH: pr-${{ github.event.number }}
jobs:
  migrate:
    if: github.event.action != 'closed' && !github.event.pull_request.head.repo.fork
    runs-on: self-hosted
    steps:
      - uses: actions/checkout@v4
      - name: Begin with the present data
        run: |
          if [ "$(kubectl get branch "$BRANCH" --ignore-not-found -o 'jsonpath={.status.conditions[?(@.type=="Ready")].status}')" = True ]; then
            kubectl lakebase branch reset demo "$BRANCH"
            kubectl lakebase branch extend demo "$BRANCH" 7d
          else
            kubectl delete branch "$BRANCH" --ignore-not-found
            kubectl lakebase branch create demo "$BRANCH"
          fi
      - name: Run the migrations
        run: DATABASE_URL=$(kubectl lakebase dsn "$BRANCH") ./migrate # your own command
      - name: Show what they change
        run: kubectl lakebase branch diff demo "$BRANCH"
  delete:
    if: github.event.action == 'closed' && !github.event.pull_request.head.repo.fork
    runs-on: self-hosted
    steps:
      - run: kubectl delete branch "$BRANCH" --ignore-not-found
