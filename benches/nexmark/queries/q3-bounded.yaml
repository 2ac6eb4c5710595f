# The sellers of one category in three states.
topic: q3-bounded
from: { topic: auction, as: a }
join: { topic: person, as: p, on: a.seller = p.id, within: 1m }
where: a.category = 10 and p.state in ('or', 'id', 'ca')
select: { name: p.name, city: p.city, state: p.state, id: a.id }
